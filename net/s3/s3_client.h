#pragma once

#include <map>
#include <memory>
#include <optional>
#include <string>

#include "net/http_client.h"
#include "net/s3/credentials.h"

namespace sluice::net {

struct S3Options {
  std::string bucket;
  std::string region;  ///< the default is AWS_REGION, AWS_DEFAULT_REGION or us-east-1
  /// [http[s]://]HOST[:PORT]. The default is AWS_ENDPOINT_URL_S3, AWS_ENDPOINT_URL or AWS.
  std::string endpoint;
  /// True selects ENDPOINT/BUCKET/KEY, and false BUCKET.ENDPOINT/KEY. The default is true if `endpoint` is
  /// set or the bucket's name has a dot.
  std::optional<bool> path_style;
  std::optional<AwsCredentials> credentials;  ///< the default is CredentialProvider's search
  HttpClientOptions http;
};

struct S3Request {
  std::string method = "GET";
  std::string key{};  ///< not encoded; empty for a request to the bucket
  std::map<std::string, std::string> query{};
  std::map<std::string, std::string> headers{};  ///< names in lower case
  std::string body{};
  decltype(HttpRequest::progress) progress{};
};

/// Signs and sends requests to one bucket. Thread-safe.
class S3Client {
 public:
  /// Errc::invalid_argument if an option is malformed. Does not contact the store.
  static Result<std::unique_ptr<S3Client>> create(S3Options options);

  /// Makes one attempt. Any HTTP status is a success. Adds Content-MD5, which buckets with Object Lock
  /// require. Borrows the body, so that a retry needs no copy.
  Result<HttpResponse> send(S3Request& request, MonotonicTime deadline);
  /// Describes a failed response, with the remedy. Errc::unavailable if a retry may succeed,
  /// Errc::unsupported if the store lacks a feature, otherwise Errc::invalid_argument.
  Error refusal(const HttpResponse& response);
  /// Fails pending and future calls with Errc::cancelled.
  void cancel();

 private:
  S3Client() = default;

  std::string bucket_;
  std::string region_;
  std::string scheme_;
  std::string host_;
  std::string bucket_path_;  ///< "/BUCKET", or empty if the host names the bucket
  std::unique_ptr<HttpClient> http_;
  std::unique_ptr<CredentialProvider> credentials_;
};

/// The Code element of an S3 error; empty if the response is not one.
std::string s3_error_code(const HttpResponse& response);

}  // namespace sluice::net
