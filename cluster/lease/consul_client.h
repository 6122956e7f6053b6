// The part of Consul's HTTP API that a lease needs.
#pragma once

#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "cluster/lease/consul.h"
#include "cluster/lease/pause.h"
#include "net/http_client.h"

namespace sluice::cluster {

/// `modified` is 0 if the key does not exist.
struct ConsulKey {
  std::string value;
  std::string session;         ///< the lock holder, or empty
  std::uint64_t modified = 0;  ///< index of its last change
  std::uint64_t index = 0;     ///< pass to get() to wait for the next change
};

/// A conditional write.
struct ConsulWrite {
  std::string key;
  std::string value;
  std::string session;         ///< if set, the key must be unlocked, and this session locks it
  std::uint64_t modified = 0;  ///< otherwise, the required ConsulKey::modified
};

/// Thread-safe. Every call returns by its deadline, and soon after cancel().
class ConsulClient {
 public:
  static Result<std::shared_ptr<ConsulClient>> create(const ConsulLeaseOptions& options);

  /// The options' key with the URL's prefix.
  const std::string& key() const { return key_; }

  /// A consistent read. Unless `after` is 0, waits up to several seconds for a change after that index.
  Result<ConsulKey> get(const std::string& key, std::uint64_t after, MonotonicTime deadline);
  /// Writes atomically and returns the last write's index. Errc::busy: a condition failed (see the message).
  Result<std::uint64_t> write(const std::vector<ConsulWrite>& writes, MonotonicTime deadline);

  Result<std::string> create_session(Duration ttl, Duration lock_delay, MonotonicTime deadline);
  /// Returns the TTL, which Consul may have raised. Errc::not_found: the session has ended.
  Result<Duration> renew_session(const std::string& session, MonotonicTime deadline);
  /// Succeeds even if the session does not hold the lock.
  Result<void> unlock(const std::string& key, const std::string& session, MonotonicTime deadline);
  Result<void> destroy_session(const std::string& session, MonotonicTime deadline);

  Result<void> pause(MonotonicTime until) { return pause_.until(until); }
  void cancel();

 private:
  ConsulClient() = default;
  Result<net::HttpResponse> ask(const std::string& method, const std::string& path, const std::string& body,
                                MonotonicTime deadline);
  Error not_allowed(const std::string& what) const;

  std::string url_;     ///< without token and prefix
  std::string prefix_;  ///< empty or "…/"
  std::string token_;
  std::string key_;
  std::unique_ptr<net::HttpClient> http_;
  Pause pause_;
};

}  // namespace sluice::cluster
