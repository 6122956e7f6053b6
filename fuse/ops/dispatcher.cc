#include "fuse/ops/dispatcher.h"

#include <exception>

#include "base/check.h"
#include "base/log.h"

namespace sluice::fuse {

void Dispatcher::post(std::function<void()> task, ThreadPool* pool) {
  {
    MutexLock lock(parked_mutex_);
    ++parked_;
  }
  auto done = [this] {
    MutexLock lock(parked_mutex_);
    CHECK(parked_ > 0);
    if (--parked_ == 0) unparked_.notify_all();
  };
  const bool posted = (pool != nullptr ? *pool : pool_).post([done, run = std::move(task)] {
    try {
      run();
    } catch (const std::exception& e) {
      LOG_ERROR("parked file operation failed: {}", e.what());  // the dropped request is answered with EIO
    }
    done();
  });
  if (!posted) done();
}

void Dispatcher::drain() {
  MutexLock lock(parked_mutex_);
  while (parked_ > 0) unparked_.wait(parked_mutex_);  // ends, because the pool runs every queued task
}

}  // namespace sluice::fuse
