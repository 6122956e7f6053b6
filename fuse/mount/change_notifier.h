// Raises inotify events for replicated changes. The kernel reports only operations that go through the mount,
// and a replica writes to the backing tree. See decision 0019.
#pragma once

#include <deque>
#include <string>
#include <thread>
#include <unordered_set>
#include <vector>

#include "base/mutex.h"
#include "storage/mount_access.h"

namespace sluice::fuse {

/// Sets the modification time of X-pos through the mount, from its own thread. Watchers of that file and of
/// its directory get IN_MODIFY: at most 10 a second for one database, and 1,000 a second in total.
class ChangeNotifier {
 public:
  ~ChangeNotifier() { stop(); }

  /// Call start() and stop() from one thread, while the mount is serving.
  void start(storage::MountAccess& mount);
  void stop() EXCLUDES(mutex_);
  /// Queues an event, unless one is already queued for the database. Thread-safe; does no I/O.
  void changed(const std::string& database) EXCLUDES(mutex_);

 private:
  /// Waits for the next round and returns its databases, or none after stop().
  std::vector<std::string> next_round() EXCLUDES(mutex_);

  Mutex mutex_;
  CondVar wake_;
  bool stopping_ GUARDED_BY(mutex_) = false;
  std::deque<std::string> queue_ GUARDED_BY(mutex_);
  std::unordered_set<std::string> queued_ GUARDED_BY(mutex_);  ///< the names in queue_
  std::thread thread_;
};

}  // namespace sluice::fuse
