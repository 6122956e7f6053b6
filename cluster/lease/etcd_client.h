// etcd's v3 API through its JSON gateway: members that stand in for each other, and tokens that expire.
#pragma once

#include <atomic>
#include <boost/json.hpp>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>

#include "base/mutex.h"
#include "cluster/http_client.h"
#include "cluster/lease/etcd.h"
#include "cluster/lease/pause.h"

namespace sluice::cluster {

/// Thread-safe. Every call returns by its deadline, and soon after cancel().
class EtcdClient {
 public:
  static Result<std::shared_ptr<EtcdClient>> create(const EtcdLeaseOptions& options);

  /// POST /v3/METHOD; asks the next member when one fails, so a request may be carried out more than once.
  /// Errc::not_found: what etcd says of a lease it does not know.
  Result<boost::json::object> call(std::string_view method, const boost::json::object& request,
                                   MonotonicTime deadline);
  /// Returns when `key` changes after `revision`, also if it just did; at the deadline; or earlier, because
  /// the watch broke.
  Result<void> watch(const std::string& key, std::int64_t revision, MonotonicTime deadline);
  void cancel();

 private:
  EtcdClient(const EtcdLeaseOptions& options, std::unique_ptr<HttpClient> http);
  Result<boost::json::object> ask(const std::string& endpoint, std::string_view method,
                                  const std::string& body, MonotonicTime deadline);
  Result<std::string> token(const std::string& endpoint, const std::optional<std::string>& refused,
                            MonotonicTime deadline) EXCLUDES(mutex_);
  HttpRequest request(const std::string& endpoint, std::string_view method, const std::string& token) const;

  const std::vector<std::string> endpoints_;
  const std::string user_;
  const std::string password_;
  const std::unique_ptr<HttpClient> http_;
  std::atomic<std::size_t> preferred_ = 0;  ///< the member that answered last
  Pause pause_;
  Mutex mutex_;
  /// Empty: etcd wants none.
  std::optional<std::string> token_ GUARDED_BY(mutex_);
};

}  // namespace sluice::cluster
