#pragma once

#include <memory>
#include <optional>

#include "base/mutex.h"
#include "cluster/election/node_role.h"
#include "cluster/election/tasks.h"
#include "storage/store.h"

namespace sluice::server {

/// Writes and syncs one block in the data directory every second, on its own thread. An idle node thus
/// notices a broken disk too, and no caller has to wait for a disk that hangs. Thread-safe.
class DiskMonitor {
 public:
  /// A probe that takes longer shows a hung disk. A busy disk can delay a sync by several seconds.
  static constexpr std::chrono::seconds kHangLimit{10};

  /// `store` must outlive the monitor.
  DiskMonitor(cluster::Tasks& tasks, const storage::Store& store);
  /// Waits for the running probe.
  ~DiskMonitor();

  /// The result of the latest probe. Does no I/O.
  cluster::DiskHealth health() const EXCLUDES(mutex_);
  /// The monitor keeps some disk space allocated, so that a primary can log its last commits and become a
  /// replica on a full disk. This call frees it, until the disk has much more space than that.
  void release_reserve() EXCLUDES(mutex_);

 private:
  void run() EXCLUDES(mutex_);
  cluster::DiskHealth probe();
  Result<void> write_block();
  Result<std::shared_ptr<File>> open_unlinked() const;
  void keep_reserve() EXCLUDES(mutex_);

  cluster::Tasks& tasks_;
  const storage::Store& store_;
  const std::unique_ptr<cluster::Wakeup> wakeup_ = tasks_.make_wakeup();
  std::shared_ptr<File> file_;  ///< unlinked; only the monitor's thread uses it
  mutable Mutex mutex_{"DiskMonitor"};
  cluster::DiskHealth health_ GUARDED_BY(mutex_);
  std::optional<MonotonicTime> probing_since_ GUARDED_BY(mutex_);
  std::shared_ptr<File> reserve_ GUARDED_BY(mutex_);
  bool stopping_ GUARDED_BY(mutex_) = false;
  std::unique_ptr<cluster::Tasks::Task> thread_;
};

}  // namespace sluice::server
