// Raises inotify events for replicated changes. The kernel reports only operations that go through the mount,
// and a replica writes to the backing tree. See decision 0019.
#pragma once

#include <deque>
#include <string>
#include <unordered_set>

#include "base/scheduler.h"
#include "storage/mount_access.h"

namespace sluice::fuse {

/// Sets the modification time of a file through the mount, from its own thread. Watchers of that file and of
/// its directory get IN_MODIFY: at most 10 a second for one file, and 1,000 a second in total.
class ChangeNotifier {
 public:
  /// Call start() and stop() from one thread, while the mount is serving.
  void start(storage::MountAccess& mount);
  void stop() { scheduler_.join(); }
  /// These two queue an event, unless the same one is queued. Thread-safe; they do no I/O.
  void changed(const std::string& database) { enqueue(database + "-pos"); }
  /// For an ordinary file. If it has been removed, its directory gets the event.
  void file_changed(const std::string& path) { enqueue("/" + path); }

 private:
  /// `key` is the path of a position file, or a slash and the path of an ordinary file.
  void enqueue(const std::string& key) EXCLUDES(mutex_);
  void run_round() EXCLUDES(mutex_);

  Mutex mutex_{"ChangeNotifier"};
  storage::MountAccess* mount_ GUARDED_BY(mutex_) = nullptr;
  MonotonicTime next_round_ GUARDED_BY(mutex_){};
  std::deque<std::string> queue_ GUARDED_BY(mutex_);
  std::unordered_set<std::string> queued_ GUARDED_BY(mutex_);  ///< the names in queue_
  Scheduler scheduler_{"sluice-notify", 1, [this](const std::string&) { run_round(); }};
};

}  // namespace sluice::fuse
