#pragma once

#include <cstdint>
#include <limits>
#include <memory>
#include <optional>
#include <string>

#include "base/mutex.h"
#include "net/http_client.h"

namespace sluice::net {

struct AwsCredentials {
  std::string access_key_id;
  std::string secret_access_key;
  std::string session_token{};
  std::int64_t expires_ms = std::numeric_limits<std::int64_t>::max();  ///< wall clock
  std::string source{};                                                ///< for error messages
};

/// Finds credentials in the order of the AWS SDKs: environment, web identity, shared credentials file,
/// container endpoint, instance role (IMDSv2). Thread-safe.
class CredentialProvider {
 public:
  /// `region` selects the STS endpoint.
  static Result<std::unique_ptr<CredentialProvider>> create(std::string region);

  /// Renews the credentials five minutes before they expire, and reads the shared file again every minute.
  /// Keeps unexpired credentials if the renewal fails. Errc::invalid_argument if no source has any.
  Result<AwsCredentials> get(MonotonicTime deadline) EXCLUDES(mutex_);
  /// Makes the next get() search again, after the store has rejected the credentials.
  void invalidate() EXCLUDES(mutex_);
  /// Fails pending and future requests for credentials.
  void cancel() { http_->cancel(); }

 private:
  CredentialProvider(std::string region, std::unique_ptr<HttpClient> http)
      : region_(std::move(region)), http_(std::move(http)) {}
  Result<AwsCredentials> search(MonotonicTime deadline) const;

  const std::string region_;
  const std::unique_ptr<HttpClient> http_;
  Mutex mutex_{"CredentialProvider"};  ///< held during a search
  std::optional<AwsCredentials> cached_ GUARDED_BY(mutex_);
  std::int64_t renew_ms_ GUARDED_BY(mutex_) = 0;
};

/// The value of the environment variable `name`; empty if it is not set.
std::string environment(const char* name);
std::string environment_or(const char* name, std::string fallback);
/// The content of a file with credentials, without white space at its ends.
Result<std::string> read_trimmed(const std::string& path);

}  // namespace sluice::net
