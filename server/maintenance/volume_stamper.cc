#include "server/maintenance/volume_stamper.h"

#include "base/log.h"
#include "storage/copy_detection.h"

namespace sluice::server {

void VolumeStamper::start(storage::Store& store, bool stamp_now) {
  if (stamp_now) stamp(store);
  thread_ = std::thread([this, &store] { run(store); });
}

void VolumeStamper::changed() {
  if (changed_.exchange(true)) return;
  MutexLock lock(mutex_);
  wake_.notify_all();
}

void VolumeStamper::stop() {
  {
    MutexLock lock(mutex_);
    stopping_ = true;
  }
  wake_.notify_all();
  if (thread_.joinable()) thread_.join();
}

void VolumeStamper::stamp(storage::Store& store) {
  const Result<void> stamped = storage::stamp_volume(store);
  if (stamped.has_error() && !failed_before_)
    LOG_WARN("cannot stamp the data directory: {}", stamped.error().message);
  failed_before_ = stamped.has_error();
}

void VolumeStamper::run(storage::Store& store) {
  constexpr auto kInterval = std::chrono::seconds(1);
  MonotonicTime earliest = monotonic_now();
  for (bool last = false; !last;) {
    {
      MutexLock lock(mutex_);
      while (!stopping_ && !changed_) wake_.wait(mutex_);
      while (!stopping_ && monotonic_now() < earliest) wake_.wait_until(mutex_, earliest);
      last = stopping_;
    }
    changed_ = false;
    stamp(store);
    earliest = monotonic_now() + kInterval;
  }
}

}  // namespace sluice::server
