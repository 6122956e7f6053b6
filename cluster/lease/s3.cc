#include "cluster/lease/s3.h"

#include <openssl/evp.h>

#include <algorithm>
#include <array>
#include <cstdlib>
#include <utility>

#include "base/check.h"
#include "base/utf8.h"
#include "cluster/lease/document_leaser.h"
#include "cluster/lease/lease_document.h"
#include "net/http_client.h"
#include "net/url.h"

namespace sluice::cluster {
namespace {

constexpr std::size_t kLongestS3Reason = 300;
constexpr int kProbes = 20;
constexpr const char* kIfNew = "If-None-Match: *";

/// Extracts one element of an S3 error. Never quote the whole body: it can contain the session token.
std::string element(const std::string& xml, const std::string& name) {
  const std::size_t begin = xml.find("<" + name + ">");
  if (begin == std::string::npos) return "";
  const std::size_t from = begin + name.size() + 2;
  const std::size_t end = xml.find("</" + name + ">", from);
  if (end == std::string::npos) return "";
  return clean_utf8(std::string_view(xml).substr(from, std::min(end - from, kLongestS3Reason)));
}

/// 412: the condition failed. 409: a concurrent operation conflicted. 404: no object exists to match.
bool not_as_expected(const net::HttpResponse& response) {
  return response.status == 412 || response.status == 409 ||
         (response.status == 404 && element(response.body, "Code") != "NoSuchBucket");
}

Error refusal(const net::HttpResponse& response) {
  const int status = response.status;
  const std::string code = element(response.body, "Code");
  std::string message = "the S3 store answered " + std::to_string(status) + (code.empty() ? "" : " " + code);
  if (const std::string reason = element(response.body, "Message"); !reason.empty()) message += ": " + reason;
  if (status == 501) return make_error(Errc::unsupported, std::move(message));
  if (status == 429 || status >= 500) return make_error(Errc::unavailable, std::move(message));
  if (code == "AccessDenied") message += "; the key needs s3:GetObject, s3:PutObject and s3:ListBucket";
  if (status >= 300 && status < 400) message += "; check region and endpoint";
  return make_error(Errc::invalid_argument, std::move(message));
}

std::string etag_of(const net::HttpResponse& response) {
  const auto found = response.headers.find("etag");
  return found == response.headers.end() ? "" : found->second;
}

std::string sha256(const std::string& text) {
  std::array<unsigned char, EVP_MAX_MD_SIZE> digest{};
  unsigned size = 0;
  CHECK(EVP_Digest(text.data(), text.size(), digest.data(), &size, EVP_sha256(), nullptr) == 1);
  std::string hex;
  for (unsigned i = 0; i < size; ++i) {
    hex += "0123456789abcdef"[digest[i] >> 4];
    hex += "0123456789abcdef"[digest[i] & 15];
  }
  return hex;
}

class S3Store final : public DocumentStore {
 public:
  S3Store(S3LeaseOptions options, std::string prefix, std::unique_ptr<net::HttpClient> http)
      : options_(std::move(options)), prefix_(std::move(prefix)), http_(std::move(http)) {}

  std::string type() const override { return "s3"; }

  // All nodes probe the same object, so another node may write between two steps.
  Result<void> check(MonotonicTime deadline) override {
    TRY(check_new(deadline));
    TRY(check_other(deadline));
    return check_match(deadline);
  }

  Result<Document> read(DocumentName name, MonotonicTime deadline) override {
    return get(object_name(name), deadline);
  }

  Result<std::string> write(DocumentName name, const Document& document, const LeaseView*,
                            MonotonicTime deadline) override {
    const std::string condition = document.version.empty() ? kIfNew : "If-Match: " + document.version;
    TRY_ASSIGN(const net::HttpResponse response, put(object_name(name), document.text, condition, deadline));
    if (not_as_expected(response)) return make_error(Errc::busy, "the S3 object was changed by another node");
    if (response.status != 200) return refusal(response);
    std::string etag = etag_of(response);
    if (etag.empty()) return make_error(Errc::unavailable, "the S3 store did not return the new ETag");
    return etag;
  }

  Result<void> watch(const std::function<bool(const Document&)>&, MonotonicTime) override {
    return make_error(Errc::unsupported, "S3 does not support watches");
  }

  void cancel() override { http_->cancel(); }

 private:
  static Error cannot(const std::string& what) {
    return make_error(Errc::unsupported,
                      "this S3 store " + what +
                          ", so two nodes could be the primary at once; the lease needs a store with "
                          "conditional writes (If-None-Match and If-Match)");
  }

  /// Checks that If-None-Match protects an existing object.
  Result<void> check_new(MonotonicTime deadline) {
    bool is_there = false;
    for (int probe = 0; probe < kProbes; ++probe) {
      TRY_ASSIGN(const net::HttpResponse response, put("probe", random_nonce(), kIfNew, deadline));
      if (response.status == 412) return {};
      if (response.status == 501) return cannot("does not support If-None-Match");
      if (response.status != 200 && response.status != 409) return refusal(response);
      if (response.status == 200 && is_there) return cannot("replaces an object in spite of If-None-Match");
      is_there = is_there || response.status == 200;
    }
    return too_busy();
  }

  /// Checks that If-Match rejects a wrong ETag.
  Result<void> check_other(MonotonicTime deadline) {
    for (int probe = 0; probe < kProbes; ++probe) {
      TRY_ASSIGN(const net::HttpResponse response,
                 put("probe", random_nonce(), "If-Match: \"00000000000000000000000000000000\"", deadline));
      if (response.status == 412) return {};
      if (response.status == 200) return cannot("replaces an object in spite of If-Match");
      if (response.status == 501) return cannot("does not support If-Match");
      if (response.status != 409) return refusal(response);
    }
    return too_busy();
  }

  /// Checks that If-Match accepts the current ETag.
  Result<void> check_match(MonotonicTime deadline) {
    std::string refused;
    for (int probe = 0; probe < kProbes; ++probe) {
      TRY_ASSIGN(const Document there, get("probe", deadline));
      if (there.version.empty()) return too_busy();  // removed just now
      if (there.version == refused) return cannot("does not recognise its own ETag in If-Match");
      TRY_ASSIGN(const net::HttpResponse response,
                 put("probe", random_nonce(), "If-Match: " + there.version, deadline));
      if (response.status == 200) return {};
      if (response.status == 412)
        refused = there.version;
      else if (response.status != 409)
        return refusal(response);
    }
    return too_busy();
  }

  static Error too_busy() {
    return make_error(Errc::unavailable,
                      "concurrent writers prevented the test of the S3 store's conditional writes");
  }

  static std::string object_name(DocumentName name) {
    return name == DocumentName::lease ? "lease.json" : "record";
  }

  net::HttpRequest make_request(const std::string& method, const std::string& object,
                                const std::string& body) const {
    net::HttpRequest request;
    request.method = method;
    request.url = prefix_ + object;
    request.body = body;
    request.aws_sigv4 = "aws:amz:" + options_.region + ":s3";
    request.user = options_.access_key_id;
    request.password = options_.secret_access_key;
    // S3 requires this header, and libcurl adds it only from version 8.
    request.headers.push_back("x-amz-content-sha256: " + sha256(body));
    if (!options_.session_token.empty())
      request.headers.push_back("x-amz-security-token: " + options_.session_token);
    return request;
  }

  Result<net::HttpResponse> put(const std::string& object, const std::string& text,
                                const std::string& condition, MonotonicTime deadline) {
    net::HttpRequest request = make_request("PUT", object, text);
    request.headers.push_back("Content-Type: application/json");
    request.headers.push_back(condition);
    return http_->send(request, deadline);
  }

  Result<Document> get(const std::string& object, MonotonicTime deadline) {
    TRY_ASSIGN(net::HttpResponse response, http_->send(make_request("GET", object, ""), deadline));
    if (response.status == 404 && element(response.body, "Code") != "NoSuchBucket") return Document{};
    if (response.status != 200) return refusal(response);
    Document document{std::move(response.body), etag_of(response)};
    if (document.version.empty())
      return make_error(Errc::unsupported, "this S3 store returns no ETag with an object");
    return document;
  }

  const S3LeaseOptions options_;
  const std::string prefix_;  ///< URL of an object without its name
  const std::unique_ptr<net::HttpClient> http_;
};

void take_from_environment(std::string& value, const char* name) {
  if (const char* found = std::getenv(name)) value = found;
}

/// True if `text` needs no escaping in a URL or a signature.
bool is_plain(const std::string& text, std::string_view others) {
  return !text.empty() && std::all_of(text.begin(), text.end(), [others](char c) {
    return (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') ||
           others.find(c) != std::string_view::npos;
  });
}

Result<std::string> object_prefix(const S3LeaseOptions& options) {
  std::string endpoint =
      options.endpoint.empty() ? "https://s3." + options.region + ".amazonaws.com" : options.endpoint;
  while (endpoint.ends_with('/')) endpoint.pop_back();
  const auto url = net::parse_url(endpoint);
  if (!url || !url->is_origin)
    return make_error(Errc::invalid_argument,
                      "the S3 endpoint must be http://HOST[:PORT] or https://HOST[:PORT]");
  const std::string base = options.path_style.value_or(!options.endpoint.empty())
                               ? endpoint + "/" + options.bucket
                               : url->scheme + "://" + options.bucket + "." + url->authority;
  std::string path = options.path;
  while (path.ends_with('/')) path.pop_back();
  while (path.starts_with('/')) path.erase(0, 1);
  return base + "/" + (path.empty() ? "" : path + "/");
}

}  // namespace

Result<std::unique_ptr<Leaser>> make_s3_leaser(S3LeaseOptions options) {
  if (options.access_key_id.empty() && options.secret_access_key.empty() && options.session_token.empty()) {
    take_from_environment(options.access_key_id, "AWS_ACCESS_KEY_ID");
    take_from_environment(options.secret_access_key, "AWS_SECRET_ACCESS_KEY");
    take_from_environment(options.session_token, "AWS_SESSION_TOKEN");
  }
  if (options.access_key_id.empty() || options.secret_access_key.empty())
    return make_error(
        Errc::invalid_argument,
        "the lease in S3 needs a key: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or their options");
  if (!is_plain(options.bucket, "-.") || !is_plain(options.region, "-"))
    return make_error(Errc::invalid_argument,
                      "the lease in S3 needs the names of a bucket and of its region");
  const std::string framed = "/" + options.path + "/";
  if (!is_plain(framed, "-_./") || framed.find("/./") != std::string::npos ||
      framed.find("/../") != std::string::npos)
    return make_error(Errc::invalid_argument,
                      "the lease's path in S3 may have letters, digits and \"-_./\" only");
  TRY_ASSIGN(std::string prefix, object_prefix(options));
  const DocumentLeaserOptions timing{options.ttl, options.margin, options.poll_interval};
  const auto connect = [&]() -> Result<std::unique_ptr<DocumentStore>> {
    net::HttpClientOptions connection;
    connection.ca_file = options.ca_file;
    TRY_ASSIGN(auto http, net::HttpClient::create(std::move(connection)));
    return std::unique_ptr<DocumentStore>(std::make_unique<S3Store>(options, prefix, std::move(http)));
  };
  TRY_ASSIGN(auto store, connect());
  TRY_ASSIGN(auto parting, connect());
  return make_document_leaser(std::move(store), std::move(parting), timing);
}

}  // namespace sluice::cluster
