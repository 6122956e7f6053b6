#pragma once

#include <deque>

#include "base/errors.h"
#include "base/mutex.h"
#include "cluster/election/tasks.h"

namespace sluice::cluster {

/// Passes requests to the election thread, which runs them whenever it waits. Thread-safe, but only the
/// election thread calls run_pending() and wait_until().
class JobQueue {
 public:
  explicit JobQueue(Tasks& tasks) : tasks_(tasks), wakeup_(tasks.make_wakeup()) {}

  /// Returns after `body` has run. After an error (Errc::deadline, busy or cancelled) it never runs.
  Result<void> call(std::function<void()> body, MonotonicTime deadline) EXCLUDES(mutex_);
  void run_pending() EXCLUDES(mutex_);
  /// Waits for `time`, a job, notify() or stop(). Runs pending jobs before and after the wait.
  void wait_until(MonotonicTime time) EXCLUDES(mutex_);
  void notify() { wakeup_->notify(); }
  /// Rejects new jobs. The next run_pending() cancels the queued ones.
  void stop() EXCLUDES(mutex_);
  bool stopping() const EXCLUDES(mutex_);

 private:
  struct Job {
    std::function<void()> body;
    enum { waiting, running, done, cancelled } state = waiting;
    std::unique_ptr<Wakeup> changed;
  };

  Tasks& tasks_;
  const std::unique_ptr<Wakeup> wakeup_;
  mutable Mutex mutex_{"JobQueue"};
  std::deque<std::shared_ptr<Job>> jobs_ GUARDED_BY(mutex_);
  bool stopping_ GUARDED_BY(mutex_) = false;
};

}  // namespace sluice::cluster
