// Makes the connections that outlive a mount fail at once.
//
// If the mount serves locks, every lock request fails after its end. In WAL mode, SQLite takes any such
// failure for a conflict, tries again for ten seconds, and then reports SQLITE_PROTOCOL. It reads the mapped
// wal-index before each attempt, so a poisoned index makes it report SQLITE_CANTOPEN instead.
#pragma once

#include <string>
#include <vector>

#include "storage/mount_access.h"

namespace sluice::fuse {

/// Not thread-safe.
class AbandonedIndexes {
 public:
  /// Opens the -shm file `path` through the mount, which must still serve requests.
  void add(storage::MountAccess& access, const std::string& path);
  /// Call after the FUSE connection has ended, when nothing in this process reads a wal-index any more.
  void poison();

 private:
  std::vector<UniqueFd> files_;
};

}  // namespace sluice::fuse
