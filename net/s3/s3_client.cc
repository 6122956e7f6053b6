#include "net/s3/s3_client.h"

#include <fmt/format.h>

#include <algorithm>

#include "base/utf8.h"
#include "net/s3/signature.h"
#include "net/s3/xml.h"
#include "net/url/url.h"

namespace sluice::net {
namespace {

constexpr std::size_t kLongestS3Reason = 300;
/// A larger body is not hashed a second time. The signature covers its Content-MD5.
constexpr std::size_t kMaxHashedBody = 256 * 1024;

bool is_plain_name(const std::string& text) {
  return !text.empty() && std::ranges::all_of(text, [](unsigned char c) {
    return std::isalnum(c) != 0 || c == '-' || c == '.' || c == '_';
  });
}

/// Fills in the options that are not set, as the AWS tools do.
void apply_s3_environment(S3Options& options) {
  const auto fall_back = [](std::string& option, std::initializer_list<const char*> variables) {
    for (const char* variable : variables)
      if (option.empty()) option = environment(variable);
  };
  fall_back(options.region, {"AWS_REGION", "AWS_DEFAULT_REGION"});
  fall_back(options.endpoint, {"AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"});
  fall_back(options.http.ca_file, {"AWS_CA_BUNDLE"});
  if (options.region.empty()) options.region = "us-east-1";
  if (options.endpoint.empty() || options.endpoint.find("://") != std::string::npos) return;
  const auto address = parse_host_port(options.endpoint);
  options.endpoint.insert(0, address.has_value() && address->loopback() ? "http://" : "https://");
}

bool rejects_credentials(const std::string& code) {
  return code == "InvalidAccessKeyId" || code == "SignatureDoesNotMatch" || code == "ExpiredToken" ||
         code == "InvalidToken" || code == "InvalidTokenId";
}

}  // namespace

std::string s3_error_code(const HttpResponse& response) {
  const XmlElement root = XmlElement::parse(response.body);
  return root.name == "Error" ? root.find("Code") : std::string();
}

Result<std::unique_ptr<S3Client>> S3Client::create(S3Options options) {
  apply_s3_environment(options);
  if (!is_plain_name(options.bucket) || !is_plain_name(options.region))
    return make_error(Errc::invalid_argument,
                      "S3 needs the names of a bucket and of its region, in letters, digits and \"-._\"");
  std::string endpoint =
      options.endpoint.empty() ? "https://s3." + options.region + ".amazonaws.com" : options.endpoint;
  while (endpoint.ends_with('/')) endpoint.pop_back();
  const auto url = parse_url(endpoint);
  if (!url || !url->is_origin)
    return make_error(Errc::invalid_argument,
                      "the S3 endpoint must be http://HOST[:PORT] or https://HOST[:PORT]");
  // A wildcard certificate does not cover a bucket with a dot in its name.
  const bool path_style =
      options.path_style.value_or(!options.endpoint.empty() || options.bucket.find('.') != std::string::npos);
  std::unique_ptr<S3Client> client(new S3Client);
  client->bucket_ = options.bucket;
  client->region_ = options.region;
  client->scheme_ = url->scheme;
  client->host_ = path_style ? url->authority : options.bucket + "." + url->authority;
  if (path_style) client->bucket_path_ = "/" + options.bucket;
  TRY_ASSIGN(client->http_, HttpClient::create(std::move(options.http)));
  TRY_ASSIGN(client->credentials_,
             CredentialProvider::create(options.region, std::move(options.credentials)));
  return client;
}

Result<HttpResponse> S3Client::send(S3Request& request, MonotonicTime deadline) {
  TRY_ASSIGN(const AwsCredentials credentials, credentials_->get(deadline));
  RequestToSign sign{request.method, bucket_path_, "", request.headers};
  if (!request.key.empty() || bucket_path_.empty()) sign.path += "/" + percent_encode(request.key, "/");
  for (const auto& [name, value] : request.query)
    sign.query += fmt::format("{}{}={}", sign.query.empty() ? "" : "&", name, percent_encode(value));
  sign.headers["host"] = host_;
  sign.headers["x-amz-content-sha256"] =
      request.body.size() > kMaxHashedBody ? "UNSIGNED-PAYLOAD" : sha256_hex(request.body);
  if (!request.body.empty()) sign.headers["content-md5"] = md5_base64(request.body);
  if (request.method == "PUT" || request.method == "POST")
    sign.headers.try_emplace("content-type", "application/octet-stream");
  sign_request(sign, credentials, region_, system_clock().wall_ms());

  HttpRequest http;
  http.method = request.method;
  http.progress = request.progress;
  http.url =
      fmt::format("{}://{}{}{}{}", scheme_, host_, sign.path, sign.query.empty() ? "" : "?", sign.query);
  for (const auto& [name, value] : sign.headers) http.headers.push_back(fmt::format("{}: {}", name, value));
  http.body.swap(request.body);
  auto response = http_->send(http, deadline);
  http.body.swap(request.body);
  if (response.has_value() && response->status >= 400 && rejects_credentials(s3_error_code(*response)))
    credentials_->invalidate();
  return response;
}

// Quotes only the code and the message, because the rest of the body can contain the session token.
Error S3Client::refusal(const HttpResponse& response) {
  const int status = response.status;
  const std::string code = clean_utf8(s3_error_code(response).substr(0, kLongestS3Reason));
  std::string message = fmt::format("the S3 store answered {}{}{}", status, code.empty() ? "" : " ", code);
  std::string reason = XmlElement::parse(response.body).find("Message").substr(0, kLongestS3Reason);
  if (reason.ends_with('.')) reason.pop_back();
  if (!reason.empty()) message += ": " + clean_utf8(reason);
  if (status == 501) return make_error(Errc::unsupported, std::move(message));
  const bool temporary = status == 200 || status == 408 || status == 409 || status == 429 || status >= 500 ||
                         code == "RequestTimeout" || code == "BadDigest" || code == "NoSuchUpload";
  if (temporary) return make_error(Errc::unavailable, std::move(message));

  const auto region = response.headers.find("x-amz-bucket-region");
  if (rejects_credentials(code)) {
    const auto used = credentials_->get(monotonic_now());
    message += "; check " + (used.has_value() && !used->source.empty() ? used->source : "the credentials");
  } else if (code == "NoSuchBucket") {
    message += "; create the bucket " + bucket_ + ", or correct its name";
  } else if (code == "RequestTimeTooSkewed") {
    message += "; set this machine's clock";
  } else if (region != response.headers.end() && region->second != region_) {
    message += "; set the region to " + clean_utf8(region->second);
  } else if (code == "AccessDenied") {
    message +=
        "; the key needs s3:GetObject, s3:PutObject and s3:ListBucket, and s3:DeleteObject to expire backups";
  } else if (code.empty() || status < 400 || code == "AuthorizationHeaderMalformed") {
    message += "; check region and endpoint";
  }
  return make_error(Errc::invalid_argument, std::move(message));
}

void S3Client::cancel() {
  http_->cancel();
  credentials_->cancel();
}

}  // namespace sluice::net
