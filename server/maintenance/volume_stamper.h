#pragma once

#include <atomic>
#include <thread>

#include "base/mutex.h"
#include "storage/store.h"

namespace sluice::server {

/// I7: replaces the data directory's stamp after changes, at most once a second. A backup of the running node
/// then has an outdated stamp, so the node detects a restore even after a crash (storage/copy_detection.h).
/// Call start() and stop() from one thread, and stop() before destroying the store.
class VolumeStamper {
 public:
  /// With `stamp_now`, writes a stamp before it returns. Logs all failures to write one.
  void start(storage::Store& store, bool stamp_now);
  /// Call after each change of a database or the manifest. Thread-safe, and does no I/O.
  void changed() EXCLUDES(mutex_);
  /// Writes a last stamp, if start() was called.
  void stop() EXCLUDES(mutex_);

 private:
  void run(storage::Store& store) EXCLUDES(mutex_);
  void stamp(storage::Store& store);

  std::atomic<bool> changed_{false};
  Mutex mutex_;
  CondVar wake_;
  bool stopping_ GUARDED_BY(mutex_) = false;
  bool failed_before_ = false;  ///< belongs to the thread, once it runs
  std::thread thread_;
};

}  // namespace sluice::server
