#pragma once

#include <atomic>

#include "base/scheduler.h"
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
  void changed();
  /// Writes a last stamp, if start() was called.
  void stop();

 private:
  void stamp();

  std::atomic<storage::Store*> store_{nullptr};  ///< set between start() and stop()
  std::atomic<bool> changed_{false};
  std::atomic<MonotonicTime> earliest_{};  ///< of the next stamp
  Mutex mutex_{"VolumeStamper"};           ///< held while writing a stamp
  bool failed_before_ GUARDED_BY(mutex_) = false;
  Scheduler scheduler_{"stamp", 1, [this](const std::string&) { stamp(); }};
};

}  // namespace sluice::server
