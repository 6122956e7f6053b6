#include "server/maintenance/maintenance.h"

#include <malloc.h>

#include <chrono>

#include "base/log.h"

namespace sluice::server {

void Maintenance::start(storage::Store& store, fuse::OrphanFence& fence,
                        const storage::RetentionPolicy& policy, std::int64_t interval_ms,
                        std::function<storage::Database::Checkpoint()> checkpoint) {
  static constexpr std::int64_t kSweepOnlyMs = 5'000;
  thread_ = std::thread([this, &store, &fence, policy, interval_ms, checkpoint = std::move(checkpoint)] {
    while (!wait(interval_ms > 0 ? interval_ms : kSweepOnlyMs)) {
      if (interval_ms > 0) run(store, policy, checkpoint());
      fence.sweep();
      ::malloc_trim(0);  // return memory freed by idle databases to the system
    }
  });
}

void Maintenance::stop() {
  {
    MutexLock lock(mutex_);
    stopping_ = true;
  }
  wake_.notify_all();
  if (thread_.joinable()) thread_.join();
}

void Maintenance::run(storage::Store& store, const storage::RetentionPolicy& policy,
                      storage::Database::Checkpoint checkpoint) {
  for (const auto& database : store.list()) {
    const auto done = database->maintain(policy, checkpoint);
    if (done.has_error()) LOG_ERROR("{}: maintenance failed: {}", database->name(), done.error().to_string());
  }
}

// Returns true if stop() was called.
bool Maintenance::wait(std::int64_t interval_ms) {
  const auto deadline = monotonic_now() + std::chrono::milliseconds(interval_ms);
  MutexLock lock(mutex_);
  while (!stopping_ && wake_.wait_until(mutex_, deadline)) {
  }
  return stopping_;
}

}  // namespace sluice::server
