#pragma once

#include <functional>
#include <memory>
#include <string>

#include "base/mutex.h"
#include "net/bucket/bucket_client.h"

namespace sluice::net {

/// Fetches OAuth 2.0 access tokens (RFC 6749, section 5.1), and renews them before they expire. Thread-safe.
class TokenSource {
 public:
  struct Options {
    /// Makes each request for a token. It reads any file again, because platforms rotate those.
    std::function<Result<HttpRequest>()> request;
    bool is_link_local = false;  ///< a metadata service, which no proxy can reach and which may not exist
    std::string remedy;          ///< ends each error message
  };
  static Result<std::unique_ptr<TokenSource>> create(Options options);

  /// Returns the value of an authorization header. Keeps an unexpired token if the renewal fails.
  /// Errc::invalid_argument if the credentials are missing or refused.
  Result<std::string> authorization(MonotonicTime deadline) EXCLUDES(mutex_);
  /// Makes the next call fetch a token, after the store has rejected one.
  void invalidate() EXCLUDES(mutex_);
  /// Fails pending and future requests for tokens.
  void cancel() { http_->cancel(); }

 private:
  TokenSource(Options options, std::unique_ptr<HttpClient> http)
      : options_(std::move(options)), http_(std::move(http)) {}
  Result<void> renew(MonotonicTime deadline) REQUIRES(mutex_);

  const Options options_;
  const std::unique_ptr<HttpClient> http_;
  Mutex mutex_{"TokenSource"};  ///< held during a request
  std::string token_ GUARDED_BY(mutex_);
  std::int64_t expires_ms_ GUARDED_BY(mutex_) = 0;
  std::int64_t renew_ms_ GUARDED_BY(mutex_) = 0;
};

/// A POST of `fields` as a form.
HttpRequest form_request(std::string url, const HttpFields& fields);

}  // namespace sluice::net
