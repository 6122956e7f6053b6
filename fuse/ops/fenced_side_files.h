// The WALs and journals of fenced connections (decision 0014). Each keeps its name until another file takes
// the database's name, because the user may still move or copy it to the database's new location.
#pragma once

#include <map>
#include <string>
#include <vector>

#include "fuse/files/file_stamp.h"
#include "fuse/ops/parts.h"

namespace sluice::fuse {

/// Thread-safe. Paths are relative to the mount.
class FencedSideFiles {
 public:
  explicit FencedSideFiles(const OperationParts& parts) : p_(parts) {}

  /// Call before the first request. See MountOptions::lost_found_dir.
  void set_lost_found(std::string directory) { lost_found_ = std::move(directory); }
  /// Records the WAL and journal among the fenced `nodes` of `database`. `renamed` is the database's inode if
  /// it was renamed, or 0 if it was removed.
  void note(const std::string& database, const std::vector<NodeView>& nodes, ino_t renamed) EXCLUDES(mutex_);
  /// Records the WAL of a replaced `database`, although no connection has it open.
  void note_wal(const std::string& database) EXCLUDES(mutex_);
  /// Moves the recorded, unchanged side files of `database` away, because SQLite would apply them to the new
  /// file, whose inode is `arrived` (0 if just created). Calls `detach` with each path first. Logs failures.
  void remove(const std::string& database, ino_t arrived, FunctionRef<void(const std::string&)> detach)
      EXCLUDES(mutex_);

 private:
  /// A WAL or journal whose database has been removed or renamed.
  struct Leftover {
    FileStamp stamp;
    ino_t database = 0;  ///< 0 if it was removed
  };

  void set_aside(const std::string& path, bool empty);

  const OperationParts& p_;
  std::string lost_found_;
  Mutex mutex_;
  std::map<std::string, Leftover> leftovers_ GUARDED_BY(mutex_);
};

}  // namespace sluice::fuse
