// Renews a lease and stops writes before it expires (I6). Two dedicated threads do this: the renewer calls
// the lease store, and the watchdog only reads the clock, so a slow store cannot delay it.
#pragma once

#include <functional>
#include <memory>

#include "base/latency_histogram.h"
#include "base/mutex.h"
#include "cluster/election/tasks.h"
#include "cluster/lease/lease.h"

namespace sluice::cluster {

struct LeaseKeeperOptions {
  Duration stop_time;  ///< writes stop this long before the lease expires
  /// No client commit may succeed after this returns. The watchdog repeats the call until detach(), because a
  /// concurrent promotion may be about to allow writes.
  std::function<void(MonotonicTime deadline)> stop_writes;
  std::function<void()> ended;  ///< called after the lease was lost or expired and writes were stopped
  /// Optional. Receives the lease on hold() and on each renewal, and nullptr before another node can acquire
  /// it. Runs under a lock, so it must be fast.
  std::function<void(const Lease* held)> note{};
  /// Optional. The renewer calls it after each attempt. If it returns true, the lease ends as if it was lost.
  std::function<bool(MonotonicTime deadline)> must_yield{};
  /// Optional. True if the renewer may then release the lease, although writes may not have stopped yet.
  std::function<bool()> may_release_early{};
};

/// Thread-safe.
class LeaseKeeper {
 public:
  LeaseKeeper(Tasks& tasks, LeaseKeeperOptions options);
  ~LeaseKeeper();

  void hold(std::shared_ptr<Lease> lease) EXCLUDES(mutex_);
  /// True if a lease is held and has not ended. It can end at any moment; the watchdog then stops writes.
  bool valid() const EXCLUDES(mutex_);
  /// The expiry time without further renewals; in the past if no lease is held.
  MonotonicTime ends() const EXCLUDES(mutex_);
  struct Stored {
    Epoch epoch;
    MonotonicTime expires;  ///< without extensions
  };
  /// The lease as the store knows it; nullopt unless it is valid and being renewed.
  std::optional<Stored> stored() const EXCLUDES(mutex_);
  /// Keeps the lease of `epoch` valid until `time` without a renewal. Has no effect on a lease that has
  /// ended.
  void extend(Epoch epoch, MonotonicTime time) EXCLUDES(mutex_);
  /// Ends the lease of `epoch` as if the store had reported its loss.
  void give_up(Epoch epoch) EXCLUDES(mutex_);
  /// Lets the current lease expire if it is still held at `time`.
  void stop_renewing_at(MonotonicTime time) EXCLUDES(mutex_);
  /// Stops renewing and watching, and returns the lease or nullptr. The caller must have stopped writes.
  std::shared_ptr<Lease> detach() EXCLUDES(mutex_);
  /// The durations of all renewals, including failed ones.
  LatencyCounts renewals() const { return renewals_.counts(); }

 private:
  class ExtendedLease;

  bool is_valid() const REQUIRES(mutex_);
  void renew_until_stopped() EXCLUDES(mutex_);
  void watch_until_stopped() EXCLUDES(mutex_);
  void end() REQUIRES(mutex_);
  void note(const Lease* held) REQUIRES(mutex_) {
    if (options_.note) options_.note(held);
  }

  Tasks& tasks_;
  const LeaseKeeperOptions options_;
  const std::unique_ptr<Wakeup> renew_wakeup_;
  const std::unique_ptr<Wakeup> watch_wakeup_;
  LatencyHistogram renewals_;
  mutable Mutex mutex_{"LeaseKeeper"};
  std::shared_ptr<ExtendedLease> lease_ GUARDED_BY(mutex_);
  MonotonicTime renew_until_ GUARDED_BY(mutex_){};
  bool ended_ GUARDED_BY(mutex_) = false;
  bool stopping_ GUARDED_BY(mutex_) = false;
  std::unique_ptr<Tasks::Task> renewer_;
  std::unique_ptr<Tasks::Task> watcher_;
};

}  // namespace sluice::cluster
