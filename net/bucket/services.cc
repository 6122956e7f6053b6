#include "net/bucket/services.h"

#include <fmt/format.h>

#include <algorithm>

#include "base/utf8.h"

namespace sluice::net {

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

Error foreign_listing(std::string_view store) {
  return make_error(Errc::unavailable,
                    fmt::format("the answer to a listing does not come from {}; check the endpoint", store));
}

}  // namespace sluice::net
