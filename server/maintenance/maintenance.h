// Periodic work: log retention, page checksum checkpoints, and cleanup after orphans that have exited.
#pragma once

#include <functional>
#include <optional>

#include "base/scheduler.h"
#include "fuse/orphans/orphan_fence.h"
#include "storage/store.h"

namespace sluice::server {

/// Call start() and stop() from one thread, and stop() before destroying `fence`.
class Maintenance {
 public:
  /// Runs `pass` periodically. Only sweeps the fenced files if `interval_ms` <= 0.
  void start(fuse::OrphanFence& fence, std::int64_t interval_ms, std::function<void()> pass);
  void stop() {
    if (scheduler_) scheduler_->join();
  }
  /// Runs one pass. Logs a failure and continues with the next database.
  static void run(storage::Store& store, const storage::RetentionPolicy& policy,
                  storage::Database::Checkpoint checkpoint);

 private:
  std::optional<Scheduler> scheduler_;
};

}  // namespace sluice::server
