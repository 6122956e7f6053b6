#include "server/maintenance/volume_stamper.h"

#include "base/log.h"
#include "storage/copy_detection.h"

namespace sluice::server {

void VolumeStamper::start(storage::Store& store, bool stamp_now) {
  store_ = &store;
  if (stamp_now) stamp();
  if (changed_) scheduler_.schedule("", earliest_);
}

void VolumeStamper::changed() {
  if (!changed_.exchange(true) && store_ != nullptr) scheduler_.schedule("", earliest_);
}

void VolumeStamper::stop() {
  scheduler_.join();
  if (store_ != nullptr) stamp();
  store_ = nullptr;
}

void VolumeStamper::stamp() {
  MutexLock lock(mutex_);
  earliest_ = deadline_in(std::chrono::seconds(1));
  changed_ = false;
  const Result<void> stamped = storage::stamp_volume(*store_);
  if (stamped.has_error() && !failed_before_)
    LOG_WARN("cannot stamp the data directory: {}", stamped.error().message);
  failed_before_ = stamped.has_error();
}

}  // namespace sluice::server
