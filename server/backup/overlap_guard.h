#pragma once

#include <functional>
#include <string>

#include "base/mutex.h"
#include "base/scheduler.h"
#include "server/backup/node_backup.h"

namespace sluice::server {

/// Ends the writes of a primary once another server has continued the backup that it has recovered. The
/// node could never upload them, and its disk may not last (decision 0043). Thread-safe.
class OverlapGuard {
 public:
  struct Actions {
    std::function<void()> stop_writes;  ///< and capture the last commits
    std::function<void()> step_down;    ///< for the rest of the process's life
  };
  /// `backup` outlives it.
  OverlapGuard(NodeBackup& backup, Actions actions) : backup_(backup), actions_(std::move(actions)) {}

  /// Does not block.
  void note_overlap() { thread_.schedule("", monotonic_now()); }
  /// Call after a hot restart of a node whose previous process has stepped down.
  void resume() { set_reason(describe("the log of the previous process has the numbers")); }
  /// Why the node accepts no writes, with the remedies. Empty while it does.
  std::string reason() const EXCLUDES(mutex_);
  /// Waits for running actions, and starts no further ones.
  void stop() { thread_.join(); }

 private:
  static std::string describe(const std::string& details);
  void end_writes() EXCLUDES(mutex_);
  void set_reason(std::string reason) EXCLUDES(mutex_);

  NodeBackup& backup_;
  const Actions actions_;
  mutable Mutex mutex_{"OverlapGuard"};
  std::string reason_ GUARDED_BY(mutex_);
  Scheduler thread_{"overlap", 1, [this](const std::string&) { end_writes(); }};
};

}  // namespace sluice::server
