// A replica refuses to open a WAL for writing, and SQLite's unix VFS then opens it read-only. The VFS of
// ncruces/go-sqlite3 has no such fallback, so the mount falls back for it: the open succeeds and writes fail.
// Such a handle cannot use passthrough, which is why other clients do not get one (decision 0015).
#pragma once

#include <set>
#include <utility>

#include "fuse/files/open_files.h"

namespace sluice::fuse {

/// Tracks the database handles of clients that need the fallback. Thread-safe.
class WalOpenFallback {
 public:
  /// F2FS_IOC_GET_FEATURES, which that VFS calls on every file that it opens.
  static constexpr unsigned kIdentifyingIoctl = 0x8004f50c;

  void add(InodeId database, HandleId handle) EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    handles_.emplace(database, handle);
  }
  void remove(InodeId database, HandleId handle) EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    handles_.erase(std::pair(database, handle));
  }
  bool is_needed(InodeId database) const EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    const auto it = handles_.lower_bound(std::pair(database, HandleId(0)));
    return it != handles_.end() && it->first == database;
  }

 private:
  mutable Mutex mutex_{"WalOpenFallback"};
  std::set<std::pair<InodeId, HandleId>> handles_ GUARDED_BY(mutex_);
};

}  // namespace sluice::fuse
