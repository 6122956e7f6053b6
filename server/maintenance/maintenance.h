// Periodic work: log retention, page checksum checkpoints, and cleanup after orphans that have exited.
#pragma once

#include <functional>
#include <thread>

#include "base/mutex.h"
#include "fuse/orphans/orphan_fence.h"
#include "storage/store.h"

namespace sluice::server {

/// Call start() and stop() from one thread, and stop() before destroying `store` or `fence`.
class Maintenance {
 public:
  /// Only sweeps the fenced files if `interval_ms` <= 0.
  void start(storage::Store& store, fuse::OrphanFence& fence, const storage::RetentionPolicy& policy,
             std::int64_t interval_ms, std::function<storage::Database::Checkpoint()> checkpoint);
  void stop() EXCLUDES(mutex_);
  /// Runs one pass. Logs a failure and continues with the next database.
  static void run(storage::Store& store, const storage::RetentionPolicy& policy,
                  storage::Database::Checkpoint checkpoint);

 private:
  bool wait(std::int64_t interval_ms) EXCLUDES(mutex_);

  Mutex mutex_;
  CondVar wake_;
  bool stopping_ GUARDED_BY(mutex_) = false;
  std::thread thread_;
};

}  // namespace sluice::server
