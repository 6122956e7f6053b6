#include "storage/capture/context.h"

#include "base/log.h"

namespace sluice::storage {

std::shared_ptr<void> PipelineCount::enter(const std::shared_ptr<PipelineCount>& count) {
  {
    MutexLock lock(count->mutex_);
    ++count->count_;
  }
  return {nullptr, [count](void*) {
            MutexLock lock(count->mutex_);
            if (--count->count_ == 0) count->zero_.notify_all();
          }};
}

void PipelineCount::wait_for_zero() {
  constexpr auto kReportInterval = std::chrono::seconds(5);
  MutexLock lock(mutex_);
  while (count_ != 0)  // ends, because the tasks wait only for the disk
    if (!zero_.wait_until(mutex_, monotonic_now() + kReportInterval))
      LOG_WARN("the role change is waiting for the capture of {} databases to finish", count_);
}

}  // namespace sluice::storage
