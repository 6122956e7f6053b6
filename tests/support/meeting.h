// Detects whether two threads ever run a section concurrently.
#pragma once

#include <chrono>

#include "base/mutex.h"

namespace sluice::test {

/// enter() waits until a second thread has also entered. Later calls return immediately.
class Meeting {
 public:
  void enter() EXCLUDES(mutex_) {
    const auto deadline = std::chrono::steady_clock::now() + std::chrono::seconds(30);
    MutexLock lock(mutex_);
    if (met_ || gave_up_) return;
    met_ = ++inside_ > 1;
    if (met_) changed_.notify_all();
    while (!met_ && !gave_up_) gave_up_ = !changed_.wait_until(mutex_, deadline) && !met_;
    --inside_;
  }
  bool took_place() const EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    return met_;
  }

 private:
  mutable Mutex mutex_;
  CondVar changed_;
  int inside_ GUARDED_BY(mutex_) = 0;
  bool met_ GUARDED_BY(mutex_) = false;
  bool gave_up_ GUARDED_BY(mutex_) = false;
};

}  // namespace sluice::test
