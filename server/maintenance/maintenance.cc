#include "server/maintenance/maintenance.h"

#include <malloc.h>

#include <chrono>

#include "base/log.h"

namespace sluice::server {

void Maintenance::start(fuse::OrphanFence& fence, std::int64_t interval_ms, std::function<void()> pass) {
  constexpr std::int64_t kSweepOnlyMs = 5'000;
  const std::chrono::milliseconds pause(interval_ms > 0 ? interval_ms : kSweepOnlyMs);
  scheduler_.emplace("maintenance", 1, [=, this, &fence, run_pass = std::move(pass)](const std::string& key) {
    if (interval_ms > 0) run_pass();
    fence.sweep();
    ::malloc_trim(0);  // return memory freed by idle databases to the system
    scheduler_->schedule(key, deadline_in(pause));
  });
  scheduler_->schedule("", deadline_in(pause));
}

void Maintenance::run(storage::Store& store, const storage::RetentionPolicy& policy,
                      storage::Database::Checkpoint checkpoint) {
  for (const auto& database : store.list()) {
    const auto done = database->maintain(policy, checkpoint);
    if (done.has_error()) LOG_ERROR("{}: maintenance failed: {}", database->name(), done.error().to_string());
  }
  if (const Result<void> expired = store.expire_deleted(); expired.has_error())
    LOG_ERROR("cannot remove the logs of deleted databases: {}", expired.error().to_string());
}

}  // namespace sluice::server
