// Counts tasks in flight, so that an object can wait for its posted tasks before it is destroyed.
#pragma once

#include "base/check.h"
#include "base/mutex.h"
#include "base/thread_pool.h"

namespace sluice::replication {

/// Thread-safe.
class TaskGroup {
 public:
  /// Returns false, and drops the task, after close() or if the pool has stopped.
  bool post(ThreadPool& pool, std::function<void()> task) EXCLUDES(mutex_) {
    {
      MutexLock lock(mutex_);
      if (closed_) return false;
      ++running_;
    }
    const bool posted = pool.post([this, task = std::move(task)] {
      task();
      leave();
    });
    if (!posted) leave();
    return posted;
  }
  void close() EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    closed_ = true;
  }
  bool closed() const EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    return closed_;
  }
  /// Blocks until every task has ended. Call close() first. Does not cancel tasks.
  void wait() EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    CHECK(closed_);
    while (running_ != 0) idle_.wait(mutex_);
  }

 private:
  void leave() EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    CHECK(running_ != 0);
    if (--running_ == 0) idle_.notify_all();
  }

  mutable Mutex mutex_{"TaskGroup"};
  CondVar idle_;
  bool closed_ GUARDED_BY(mutex_) = false;
  std::size_t running_ GUARDED_BY(mutex_) = 0;
};

}  // namespace sluice::replication
