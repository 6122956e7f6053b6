#pragma once

#include <memory>

#include "base/clock.h"
#include "base/mutex.h"

namespace sluice::net {

/// Counts the writes that the local application is executing, so that a handoff can wait for them.
/// Thread-safe.
class WriteBarrier {
 public:
  struct Leave {
    void operator()(WriteBarrier* barrier) const {
      MutexLock lock(barrier->mutex_);
      if (--barrier->writes_ == 0) barrier->drained_.notify_all();
    }
  };
  /// Counts one write until it is reset.
  using Ticket = std::unique_ptr<WriteBarrier, Leave>;

  /// Returns nullptr while the barrier is closed.
  Ticket enter() EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    if (closers_ != 0) return nullptr;
    ++writes_;
    return Ticket(this);
  }
  /// Closes the barrier until a matching open(). Returns the writes that are still running at `deadline`.
  std::size_t close(MonotonicTime deadline) EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    ++closers_;
    while (writes_ != 0 && drained_.wait_until(mutex_, deadline)) {
    }
    return writes_;
  }
  void open() EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    --closers_;
  }

 private:
  Mutex mutex_{"WriteBarrier"};
  CondVar drained_;
  std::size_t closers_ GUARDED_BY(mutex_) = 0;
  std::size_t writes_ GUARDED_BY(mutex_) = 0;
};

}  // namespace sluice::net
