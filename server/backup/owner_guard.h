#pragma once

#include "base/mutex.h"
#include "base/os.h"
#include "base/scheduler.h"

namespace sluice::server {

/// Keeps a node from confirming writes once it knows that its backup has another owner or a newer state
/// (I25). It could never upload them. Thread-safe.
class OwnerGuard {
 public:
  /// The file `record` remembers the cause for the backup `url`, so that a restart without the bucket does
  /// not forget it. It is empty for an elected node. `step_down` ends the writes, and blocks.
  OwnerGuard(FileSystem& fs, std::string record, std::string url, std::function<void()> step_down);

  /// Steps down in the background. Does not block.
  void note(const std::string& cause) EXCLUDES(mutex_);
  /// For a node that does not lead yet: replaces the cause. An empty one lets it lead.
  Result<void> set_cause(const std::string& cause) EXCLUDES(mutex_);
  /// Ignores note() until the result is destroyed, and waits until the node has finished stepping down.
  std::shared_ptr<void> suspend() EXCLUDES(mutex_, step_mutex_);

  /// Why the node accepts no writes, with the remedies. Empty while it does.
  std::string reason() const EXCLUDES(mutex_);
  /// Waits for a running step, and starts no further one.
  void stop() { thread_.join(); }

 private:
  void end_writes() EXCLUDES(mutex_, step_mutex_);

  FileSystem& fs_;
  const std::string record_;
  const std::string url_;
  const std::function<void()> step_down_;
  Mutex step_mutex_{"OwnerGuard.step"};  ///< held while stepping down
  mutable Mutex mutex_{"OwnerGuard"};
  std::string noted_ GUARDED_BY(mutex_);  ///< a cause for which the node has yet to step down
  std::string cause_ GUARDED_BY(mutex_);
  unsigned suspensions_ GUARDED_BY(mutex_) = 0;
  Scheduler thread_{"owner", 1, [this](const std::string&) { end_writes(); }};
};

}  // namespace sluice::server
