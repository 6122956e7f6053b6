// Invalidates directory entries while requests may wait for replication. That happens with write forwarding,
// and on any former primary.
//
// The kernel locks a directory while it waits for the reply to MKDIR, RMDIR, UNLINK or RENAME, and an
// invalidation needs the same lock. Waiting for it would be a deadlock:
//
//   a client's UNLINK                   replication
//   locks the directory
//   waits until the file is gone        removes the file, and invalidates its entry
#pragma once

#include <string>

#include "base/thread_pool.h"
#include "fuse/session/invalidator.h"

namespace sluice::fuse {

/// Thread-safe.
class EntryInvalidator {
 public:
  explicit EntryInvalidator(Invalidator& invalidator) : invalidator_(invalidator) {}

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
  ThreadPool thread_{"entry-inval", 1};
};

}  // namespace sluice::fuse
