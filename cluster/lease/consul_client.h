// The part of Consul's HTTP API that a lease needs.
#pragma once

#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "cluster/http_client.h"
#include "cluster/lease/consul.h"
#include "cluster/lease/pause.h"

namespace sluice::cluster {

/// A key as it is. `modified` 0: it is not there.
struct ConsulKey {
  std::string value;
  std::string session;         ///< that has locked it; empty: none
  std::uint64_t modified = 0;  ///< index of its last change
  std::uint64_t index = 0;     ///< to wait for the next change
};

/// A change that is made if the key is as said.
struct ConsulWrite {
  std::string key;
  std::string value;
  std::string session;         ///< not empty: locks the key, if nobody else has
  std::uint64_t modified = 0;  ///< else: writes it if this was its last change; 0: if it is not there
};

/// Thread-safe. Every call returns by its deadline, and soon after cancel().
class ConsulClient {
 public:
  static Result<std::shared_ptr<ConsulClient>> create(const ConsulLeaseOptions& options);

  /// The options' key with the URL's prefix.
  const std::string& key() const { return key_; }

  /// As the leader has it. `after`: waits until the key has changed since that index, for some seconds; 0: at
  /// once.
  Result<ConsulKey> get(const std::string& key, std::uint64_t after, MonotonicTime deadline);
  /// All or nothing. Returns the index of the last one. Errc::busy: a key is not as said (the message says
  /// which).
  Result<std::uint64_t> write(const std::vector<ConsulWrite>& writes, MonotonicTime deadline);

  Result<std::string> create_session(Duration ttl, Duration lock_delay, MonotonicTime deadline);
  /// Returns its TTL, which may be longer than it was. Errc::not_found: it has ended.
  Result<Duration> renew_session(const std::string& session, MonotonicTime deadline);
  /// Not having it is no error.
  Result<void> unlock(const std::string& key, const std::string& session, MonotonicTime deadline);
  Result<void> destroy_session(const std::string& session, MonotonicTime deadline);

  Result<void> pause(MonotonicTime until) { return pause_.until(until); }
  void cancel();

 private:
  ConsulClient() = default;
  Result<HttpResponse> ask(const std::string& method, const std::string& path, const std::string& body,
                           MonotonicTime deadline);
  Error not_allowed(const std::string& what) const;

  std::string url_;     ///< without token and prefix
  std::string prefix_;  ///< empty or "…/"
  std::string token_;
  std::string key_;
  std::unique_ptr<HttpClient> http_;
  Pause pause_;
};

}  // namespace sluice::cluster
