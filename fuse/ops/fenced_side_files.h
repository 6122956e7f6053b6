// The WALs and journals of fenced connections (docs/internals/identity.md). Each keeps its name until another
// file takes the database's name, because the user may still move or copy it to the database's new location.
//
// An extended attribute of the backing file marks it, so that the mark survives restarts and renames of its
// directory. The mark no longer applies once the file has been written or renamed. Marking a file
// advances its modification time by a second.
#pragma once

#include <map>
#include <string>
#include <vector>

#include "fuse/ops/parts.h"

namespace sluice::fuse {

/// Thread-safe. Paths are relative to the mount.
class FencedSideFiles {
 public:
  explicit FencedSideFiles(const OperationParts& parts) : p_(parts) {}

  /// Call before the first request. See MountOptions::lost_found_dir.
  void set_lost_found(std::string directory) { lost_found_ = std::move(directory); }
  /// Marks the WAL and journal among the fenced `nodes` of `database`. `renamed` is the database's inode if
  /// the database is renamed, or 0 if it is removed. Call it before that operation, which the
  /// process may not outlive.
  void note(const std::string& database, const std::vector<NodeView>& nodes, ino_t renamed) EXCLUDES(mutex_);
  /// Marks the WAL of a `database` that is being replaced, although no connection has it open.
  void note_wal(const std::string& database) EXCLUDES(mutex_);
  /// Moves the marked side files of `database` away, because SQLite would apply them to the new file, whose
  /// inode is `arrived` (0 if just created). Calls `detach` with each path first. Logs failures.
  void remove(const std::string& database, ino_t arrived, FunctionRef<void(const std::string&)> detach)
      EXCLUDES(mutex_);

 private:
  std::string identify(const std::string& path, const struct stat& st) const;
  void mark(const std::string& path, ino_t renamed) EXCLUDES(mutex_);
  std::string read_mark(const std::string& path, int file) EXCLUDES(mutex_);
  void set_aside(const std::string& path, bool empty);

  const OperationParts& p_;
  std::string lost_found_;
  Mutex mutex_{"FencedSideFiles"};
  /// By path, the marks that the backing file system could not store.
  std::map<std::string, std::string> unsaved_ GUARDED_BY(mutex_);
};

}  // namespace sluice::fuse
