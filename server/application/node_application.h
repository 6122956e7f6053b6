// The node's side of its application: tells the runner when the application may run, and judges its health
// for the election and the status (decision 0042).
#pragma once

#include <atomic>
#include <functional>
#include <memory>

#include "api/application_status.h"
#include "base/mutex.h"
#include "base/scheduler.h"
#include "cluster/election/node_role.h"
#include "config/config.h"
#include "net/http_client.h"
#include "net/proxy.h"
#include "server/application/runner_protocol.h"

namespace sluice::server {

/// With `run-on: primary`, the period in which a primary's application may run.
struct RunPeriod {
  Epoch epoch;
  MonotonicTime begins = kLongAgo;  ///< until then, the previous primary's application may still run
  /// From then on, a successor's application may run. Each renewal and heartbeat postpones it.
  MonotonicTime ends = MonotonicTime::max();
  bool is_quorum_leaving = false;  ///< members that commits need are about to stop, so start nothing
};

/// Thread-safe. It does nothing on a node that has neither a runner nor the proxy.
class NodeApplication {
 public:
  /// Returns nullopt unless the node is the primary. Does not block.
  using Period = std::function<std::optional<RunPeriod>()>;

  /// Returns why the application must not run anywhere in the cluster, if so. Does not block.
  using ClusterStop = std::function<std::optional<ApplicationStatus::State>()>;

  /// `socket` leads to the supervisor's runner, if there is one. `config` and `proxy`, which may be nullptr,
  /// must outlive this object.
  NodeApplication(const Config& config, UniqueFd socket, net::Proxy* proxy, ClusterStop cluster_stop);

  /// Call once the proxy serves.
  void start(Period period) EXCLUDES(mutex_);
  void stop();
  /// Call when the node begins or ceases to be the primary, so that the runner learns of it at once.
  void wake() { scheduler_.schedule("", kLongAgo); }
  /// With `run-on: all`, lets the runner start the commands.
  void allow_start() EXCLUDES(mutex_);
  /// Prepares a handoff. Holds new requests that need the primary, and waits for the running ones. With
  /// `run-on: primary`, it then stops the application and waits for that. Destroying the result undoes both.
  std::shared_ptr<void> pause() EXCLUDES(mutex_);
  bool is_paused() const EXCLUDES(mutex_);
  /// For `sluice app stop`. Waits for the running requests, stops the application, and keeps it stopped
  /// until the cluster's stop takes over, or the next function is called.
  /// `reason` is `stopped` or `restoring`. Errc::deadline if it may still run.
  Result<void> stop_manually(ApplicationStatus::State reason) EXCLUDES(mutex_);
  /// Undoes that, and forgets earlier failures. Does not wait.
  void start_manually() EXCLUDES(mutex_);
  /// Sends the request now, and reads the reports. It also runs five times a second.
  void sync_with_runner() EXCLUDES(mutex_);

  ApplicationStatus status() const EXCLUDES(mutex_);
  cluster::ApplicationHealth health() const EXCLUDES(mutex_);
  /// True until the runner begins the last of several commands, unless they keep failing.
  bool is_preparing() const EXCLUDES(mutex_);
  /// With `run-on: all`, true until the application first listens or is failing. Without the proxy, it gets
  /// five seconds instead. Takes no lock.
  bool is_in_first_start() const { return is_in_first_start_; }

 private:
  RunnerRequest make_request(const std::optional<RunPeriod>& period) const REQUIRES(mutex_);
  void update_effective_stop() REQUIRES(mutex_);
  void receive_reports() REQUIRES(mutex_);
  void reconnect() REQUIRES(mutex_);
  ApplicationStatus::State next_state(bool is_primary, bool is_up) const REQUIRES(mutex_);
  void update_status(bool is_primary) REQUIRES(mutex_);
  std::string why_down() const REQUIRES(mutex_);
  bool has_lost_runner() const REQUIRES(mutex_);
  void check_health() EXCLUDES(mutex_);
  void set_health_problem(std::string problem) REQUIRES(mutex_);
  Result<void> await_stop() EXCLUDES(mutex_);
  void resume() EXCLUDES(mutex_);

  const Config& config_;
  net::Proxy* const proxy_;
  const ClusterStop cluster_stop_;
  const bool has_runner_ = config_.has_runner();
  std::atomic<bool> is_in_first_start_{has_runner_ && config_.run_on == RunOn::all};
  mutable Mutex mutex_{"NodeApplication"};
  Period period_ GUARDED_BY(mutex_);  ///< empty until start()
  UniqueFd socket_ GUARDED_BY(mutex_);
  std::uint64_t mount_device_ GUARDED_BY(mutex_) = 0;
  bool may_start_ GUARDED_BY(mutex_) = config_.skip_sync;
  unsigned pauses_ GUARDED_BY(mutex_) = 0;
  std::optional<ApplicationStatus::State> local_stop_ GUARDED_BY(mutex_);  ///< see stop_manually()
  std::optional<ApplicationStatus::State> effective_stop_
      GUARDED_BY(mutex_);  ///< the cluster's, or else the local one
  std::uint64_t manual_starts_ GUARDED_BY(mutex_) = 0;
  RunnerReport report_ GUARDED_BY(mutex_);
  MonotonicTime reported_at_ GUARDED_BY(mutex_) = monotonic_now();
  MonotonicTime down_since_ GUARDED_BY(mutex_) = monotonic_now();
  MonotonicTime up_since_ GUARDED_BY(mutex_) = monotonic_now();
  std::optional<MonotonicTime> first_up_ GUARDED_BY(mutex_);
  bool has_been_up_ GUARDED_BY(mutex_) = false;  ///< since the runner last started a command
  std::string last_failure_ GUARDED_BY(mutex_);  ///< why it was failing, until it runs here again
  ApplicationStatus status_ GUARDED_BY(mutex_);

  std::unique_ptr<net::HttpClient> health_client_;  ///< only with a health check
  std::string health_problem_ GUARDED_BY(mutex_);   ///< empty while the application counts as ready
  std::optional<MonotonicTime> passed_at_ GUARDED_BY(mutex_);  ///< the last good check since its start
  std::uint64_t hung_start_ GUARDED_BY(mutex_) = 0;
  /// The empty key runs sync_with_runner(), and any other check_health().
  Scheduler scheduler_{"application", config_.health_check.empty() ? 1u : 2u,
                       [this](const std::string& key) { key.empty() ? sync_with_runner() : check_health(); }};
};

}  // namespace sluice::server
