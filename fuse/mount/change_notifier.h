// Raises inotify events for replicated changes. The kernel reports only operations that go through the mount,
// and a replica writes to the backing tree. See decision 0019.
#pragma once

#include <deque>
#include <string>
#include <unordered_set>

#include "base/scheduler.h"
#include "storage/mount_access.h"

namespace sluice::fuse {

/// Sets the modification time of X-pos through the mount, from its own thread. Watchers of that file and of
/// its directory get IN_MODIFY: at most 10 a second for one database, and 1,000 a second in total.
class ChangeNotifier {
 public:
  /// Call start() and stop() from one thread, while the mount is serving.
  void start(storage::MountAccess& mount);
  void stop() { scheduler_.join(); }
  /// Queues an event, unless one is already queued for the database. Thread-safe; does no I/O.
  void changed(const std::string& database) EXCLUDES(mutex_);

 private:
  void run_round() EXCLUDES(mutex_);

  Mutex mutex_;
  storage::MountAccess* mount_ GUARDED_BY(mutex_) = nullptr;
  MonotonicTime next_round_ GUARDED_BY(mutex_){};
  std::deque<std::string> queue_ GUARDED_BY(mutex_);
  std::unordered_set<std::string> queued_ GUARDED_BY(mutex_);  ///< the names in queue_
  Scheduler scheduler_{"sluice-notify", 1, [this](const std::string&) { run_round(); }};
};

}  // namespace sluice::fuse
