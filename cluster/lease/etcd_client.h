// A client for etcd's v3 JSON gateway, with endpoint failover and token refresh.
#pragma once

#include <atomic>
#include <boost/json.hpp>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>

#include "base/mutex.h"
#include "cluster/lease/etcd.h"
#include "cluster/lease/pause.h"
#include "net/http_client.h"

namespace sluice::cluster {

/// Thread-safe. Every call returns by its deadline, and soon after cancel().
class EtcdClient {
 public:
  static Result<std::shared_ptr<EtcdClient>> create(const EtcdLeaseOptions& options);

  /// Sends POST /v3/METHOD. Retries on the next member, so the request may execute more than once.
  /// Errc::not_found: etcd does not know the lease.
  Result<boost::json::object> call(std::string_view method, const boost::json::object& request,
                                   MonotonicTime deadline);
  /// Returns once `key` has changed after `revision`, the deadline passes or the watch breaks.
  Result<void> watch(const std::string& key, std::int64_t revision, MonotonicTime deadline);
  void cancel();

 private:
  EtcdClient(const EtcdLeaseOptions& options, std::unique_ptr<net::HttpClient> http);
  Result<boost::json::object> ask(const std::string& endpoint, std::string_view method,
                                  const std::string& body, MonotonicTime deadline);
  Result<std::string> token(const std::string& endpoint, const std::optional<std::string>& refused,
                            MonotonicTime deadline) EXCLUDES(mutex_);
  net::HttpRequest request(const std::string& endpoint, std::string_view method,
                           const std::string& token) const;

  const std::vector<std::string> endpoints_;
  const std::string user_;
  const std::string password_;
  const std::unique_ptr<net::HttpClient> http_;
  std::atomic<std::size_t> preferred_ = 0;  ///< the member that answered last
  Pause pause_;
  Mutex mutex_{"EtcdClient"};
  /// An empty string means that authentication is disabled.
  std::optional<std::string> token_ GUARDED_BY(mutex_);
};

}  // namespace sluice::cluster
