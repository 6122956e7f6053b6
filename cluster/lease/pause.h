// A cancellable sleep between requests to a lease store.
#pragma once

#include "base/clock.h"
#include "base/errors.h"
#include "base/mutex.h"

namespace sluice::cluster {

/// Thread-safe.
class Pause {
 public:
  /// Errc::cancelled at once after cancel().
  Result<void> until(MonotonicTime time) EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    while (!cancelled_ && monotonic_now() < time) wakeup_.wait_until(mutex_, time);
    if (cancelled_) return make_error(Errc::cancelled, "waiting for the lease store was cancelled");
    return {};
  }
  void cancel() EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    cancelled_ = true;
    wakeup_.notify_all();
  }

 private:
  Mutex mutex_{"Pause"};
  CondVar wakeup_;
  bool cancelled_ GUARDED_BY(mutex_) = false;
};

}  // namespace sluice::cluster
