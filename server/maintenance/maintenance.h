// What a node does at intervals: retention, checkpoints of the page checksums, orphans that have ended.
#pragma once

#include <functional>
#include <thread>

#include "base/mutex.h"
#include "fuse/orphans/orphan_fence.h"
#include "storage/store.h"

namespace sluice::server {

/// start() and stop() on one thread; stop() before `store` and `fence` go.
class Maintenance {
 public:
  /// `interval_ms` 0: never.
  void start(storage::Store& store, fuse::OrphanFence& fence, const storage::RetentionPolicy& policy,
             std::int64_t interval_ms, std::function<storage::Database::Checkpoint()> checkpoint);
  void stop() EXCLUDES(mutex_);
  /// Once, now. What fails is logged: the other databases do not wait.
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
