// Invalidates directory entries on a mount whose requests may wait for replication.
//
// The kernel locks a directory while it waits for the reply to MKDIR, RMDIR, UNLINK or RENAME, and an
// invalidation needs the same lock. Waiting for it would be a deadlock:
//
//   a client's UNLINK                   replication
//   locks the directory
//   waits until the file is gone        removes the file, and invalidates its entry
#pragma once

#include <optional>
#include <string>

#include "base/thread_pool.h"
#include "fuse/session/invalidator.h"

namespace sluice::fuse {

/// Thread-safe.
class EntryInvalidator {
 public:
  /// Unless `may_defer`, invalidations run on the caller's thread and Deferral has no effect.
  EntryInvalidator(Invalidator& invalidator, bool may_defer);

  /// Marks a request that holds a directory's lock and waits for replication.
  class Deferral {
   public:
    explicit Deferral(EntryInvalidator& owner);
    ~Deferral();
    Deferral(const Deferral&) = delete;
    Deferral& operator=(const Deferral&) = delete;

   private:
    EntryInvalidator& owner_;
  };

  /// Like Invalidator::entry(). While a Deferral exists, it returns early and finishes in the background.
  void invalidate(InodeId parent, std::string name) EXCLUDES(mutex_);
  /// Waits for the earlier invalidations. The node calls it before it opens a file through the mount.
  void await_earlier() EXCLUDES(mutex_);

 private:
  Invalidator& invalidator_;
  Mutex mutex_{"EntryInvalidator"};
  CondVar changed_;
  unsigned deferrals_ GUARDED_BY(mutex_) = 0;
  std::uint64_t posted_ GUARDED_BY(mutex_) = 0;
  std::uint64_t finished_ GUARDED_BY(mutex_) = 0;
  std::optional<ThreadPool> thread_;
};

}  // namespace sluice::fuse
