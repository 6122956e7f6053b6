// Renews a lease, and ends the epoch in time if that does not succeed (I6). Two threads that nothing else can
// hold up: one talks to the lease store, the other only looks at the clock.
#pragma once

#include <functional>
#include <memory>

#include "base/mutex.h"
#include "cluster/election/tasks.h"
#include "cluster/lease/lease.h"

namespace sluice::cluster {

struct LeaseKeeperOptions {
  Duration stop_time;  ///< so long before the lease ends the writers are stopped
  /// When it returns no commit of a client succeeds any more; from the thread that looks at the clock. Called
  /// again until detach(): the node may just have been about to let clients write.
  std::function<void(MonotonicTime deadline)> stop_writes;
  std::function<void()> ended;  ///< the lease is lost or ran out, and writes were stopped
  /// The lease that is held, with each renewal, or nullptr: none, before anybody else can have it. With a
  /// lock held: short. May be empty.
  std::function<void(const Lease* held)> note{};
};

/// Thread-safe.
class LeaseKeeper {
 public:
  LeaseKeeper(Tasks& tasks, LeaseKeeperOptions options);
  ~LeaseKeeper();

  void hold(std::shared_ptr<Lease> lease) EXCLUDES(mutex_);
  /// There is a lease, and it has not ended. It may end at any moment; stop_writes() sees to that.
  bool valid() const EXCLUDES(mutex_);
  /// When it ends if it is not renewed any more; the past if there is none.
  MonotonicTime ends() const EXCLUDES(mutex_);
  /// Neither renews nor watches any more. The caller has stopped the writers. nullptr: there was none.
  std::shared_ptr<Lease> detach() EXCLUDES(mutex_);

 private:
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
  mutable Mutex mutex_;
  std::shared_ptr<Lease> lease_ GUARDED_BY(mutex_);
  bool ended_ GUARDED_BY(mutex_) = false;
  bool stopping_ GUARDED_BY(mutex_) = false;
  std::unique_ptr<Tasks::Task> renewer_;
  std::unique_ptr<Tasks::Task> watcher_;
};

}  // namespace sluice::cluster
