#include "net/bucket/services.h"

#include <fmt/format.h>

#include <algorithm>

#include "base/bytes.h"
#include "base/utf8.h"

namespace sluice::net {
namespace {

/// The number between the first `before` in `text` and the next `after`, or the end.
std::optional<std::uint64_t> number_between(std::string_view text, char before, char after) {
  const std::size_t at = text.find(before);
  if (at == std::string_view::npos) return std::nullopt;
  text.remove_prefix(at + 1);
  return parse_integer<std::uint64_t>(text.substr(0, text.find(after)));
}

/// True if the body has all bytes of "bytes=FIRST-LAST" that the object has (RFC 9110, section 14). A reader
/// takes a shorter one for the end of the object.
bool has_whole_range(const std::string& wanted, const HttpResponse& response) {
  const std::uint64_t first = number_between(wanted, '=', '-').value_or(0);
  const std::uint64_t end = number_between(wanted, '-', ',').value_or(0) + 1;
  const std::string sent = field_of(response.headers, "content-range");
  const std::uint64_t size = number_between(sent, '/', ',').value_or(end);
  return number_between(sent, ' ', '-') == first && first + response.body.size() == std::min(end, size);
}

Result<void> check_download(const BucketRequest& request, const HttpResponse& response, const Error& doubt) {
  // BucketClient::list() parses a listing.
  if (request.key.empty()) return response.body.empty() ? Result<void>(doubt) : Result<void>();
  const std::string range = field_of(request.headers, "range");
  // `rclone serve s3` answers a range with status 200, so the header decides.
  if (response.status == 206 || response.headers.contains("content-range"))
    return has_whole_range(range, response) ? Result<void>() : doubt;
  if (field_of(response.headers, "etag").empty() || (!range.empty() && response.body.empty())) return doubt;
  if (range.empty() || range.starts_with("bytes=0-")) return {};
  return make_error(Errc::unsupported, "the store ignores the Range header");
}

}  // namespace

Result<HttpResponse> BucketClient::send(BucketRequest& request, MonotonicTime deadline) {
  Result<HttpResponse> response = exchange(request, deadline);
  if (response.has_error()) {
    // A missing file of credentials, for example, must not pass for a missing object.
    const Errc code = response.error().code;
    const bool is_temporary = code == Errc::unavailable || code == Errc::deadline || code == Errc::cancelled;
    return make_error(is_temporary ? code : Errc::invalid_argument, response.error().message);
  }
  if (response->status / 100 != 2) return response;
  const Error doubt = make_error(
      Errc::unavailable,
      fmt::format(
          "the answer to a {} has status {}, but is incomplete or not from the store; check the endpoint",
          request.method, response->status));
  if (request.method == "GET") {
    TRY(check_download(request, *response, doubt));
  } else if (!confirms(request, *response)) {
    return doubt;
  }
  return response;
}

bool BucketClient::says_missing(const BucketRequest& request, const HttpResponse& response) const {
  const bool needs_object =
      request.method == "GET" || request.method == "DELETE" || request.headers.contains("if-match");
  return needs_object && !request.key.empty() && response.status == 404 &&
         error_code(response) == "NoSuchKey";
}

Result<std::unique_ptr<BucketClient>> BucketClient::create(BucketOptions options) {
  if (options.service == "gs") return create_gcs_client(std::move(options));
  if (options.service == "abs") return create_azure_client(options);
  return create_s3_client(std::move(options));
}

bool is_plain_name(const std::string& text) {
  return !text.empty() && std::ranges::all_of(text, [](unsigned char c) {
    return std::isalnum(c) != 0 || c == '-' || c == '.' || c == '_';
  });
}

Result<Url> parse_endpoint(std::string endpoint) {
  if (endpoint.find("://") == std::string::npos) {
    const auto address = parse_host_port(endpoint.substr(0, endpoint.find('/')));
    endpoint.insert(0, address.has_value() && address->loopback() ? "http://" : "https://");
  }
  auto url = parse_url(endpoint);
  if (!url || endpoint.find_first_of("@?#") != std::string::npos)
    return make_error(Errc::invalid_argument, "the endpoint must be http[s]://HOST[:PORT][/PATH]");
  while (url->path.ends_with('/')) url->path.pop_back();
  return url;
}

std::string query_text(const HttpFields& query) {
  std::string text;
  for (const auto& [name, value] : query)
    text += fmt::format("{}{}={}", text.empty() ? "" : "&", name, percent_encode(value));
  return text;
}

std::string field_of(const HttpFields& fields, const std::string& name) {
  const auto found = fields.find(name);
  return found == fields.end() ? std::string() : found->second;
}

Result<HttpResponse> send_to(HttpClient& http, const std::string& url, const HttpFields& headers,
                             BucketRequest& request, MonotonicTime deadline) {
  HttpRequest sent;
  sent.method = request.method;
  sent.url = url.ends_with('?') ? url.substr(0, url.size() - 1) : url;
  sent.progress = request.progress;
  sent.upload_limit = request.upload_limit;
  for (const auto& [name, value] : headers) sent.headers.push_back(fmt::format("{}: {}", name, value));
  sent.body.swap(request.body);
  auto response = http.send(sent, deadline);
  sent.body.swap(request.body);
  return response;
}

std::string describe_answer(std::string_view store, int status, std::string code, std::string reason) {
  constexpr std::size_t kLongestText = 300;
  reason = reason.substr(0, reason.find("sig="));  // Azure's secret, if the answer repeats the request's URL
  code = clean_utf8(code.substr(0, kLongestText));
  reason = clean_utf8(reason.substr(0, std::min(kLongestText, reason.find('\n'))));
  if (reason.ends_with('.')) reason.pop_back();
  return fmt::format("the {} store answered {}{}{}{}{}", store, status, code.empty() ? "" : " ", code,
                     reason.empty() ? "" : ": ", reason);
}

bool is_temporary_status(int status) {
  return status == 408 || status == 409 || status == 429 || status >= 500;
}

Result<void> add_listed_object(Listing& listing, std::string key, const std::string& size,
                               std::optional<std::int64_t> modified_ms) {
  const auto bytes = parse_integer<std::uint64_t>(size);
  if (key.empty() || !bytes)
    return make_error(Errc::unavailable, "the store has listed an object without its name or its size");
  listing.objects.push_back({std::move(key), *bytes, modified_ms});
  return {};
}

Error foreign_listing(std::string_view store) {
  return make_error(Errc::unavailable,
                    fmt::format("the answer to a listing does not come from {}; check the endpoint", store));
}

}  // namespace sluice::net
