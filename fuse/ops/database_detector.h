#pragma once

#include <string>
#include <unordered_set>

#include "base/mutex.h"
#include "fuse/ops/parts.h"

namespace sluice::fuse {

/// Tells databases from ordinary files. An encrypted database looks like random data, so it needs more
/// evidence than its content (decision 0016). A file that cannot be read is ordinary. Thread-safe.
class DatabaseDetector {
 public:
  explicit DatabaseDetector(const OperationParts& parts) : p_(parts) {}

  /// True if `--local` keeps `path` on this node. The mount then treats a database like any other file.
  bool is_local(const std::string& path) const;
  /// True if the file at `path`, open as `fd`, has SQLite's magic string, has the name of a replicated
  /// database, or is encrypted and has a WAL or the name of a former database.
  bool is_database(const std::string& path, int fd) const;
  /// True if writing `data` at offset 0 makes the ordinary file at `path` a database.
  bool begins_database(const std::string& path, ByteView data) const EXCLUDES(mutex_);
  /// True if the file at `path` may be encrypted and has an extension such as ".db".
  bool is_named_like_database(const std::string& path) const;
  /// True if the regular file at `path` is a database or has no first page yet. Beside any other file, X-wal
  /// and X-journal are ordinary files.
  bool can_have_side_files(const std::string& path) const;
  /// Records a lookup of the `side` file of `base`. Returns true if `base` is an ordinary file, is empty or
  /// may be encrypted, and the lookups show that SQLite is using it.
  bool note_lookup(const NodeView& base, FileKind side) EXCLUDES(mutex_);

 private:
  void remember_path(const std::string& path) EXCLUDES(mutex_);
  bool has_wal(const std::string& path) const;
  Observer::History history(const std::string& path) const;

  const OperationParts& p_;
  mutable Mutex mutex_{"DatabaseDetector"};
  /// Hashes of the paths that SQLite has used. A replica has no Observer::History for a local file.
  std::unordered_set<std::size_t> sqlite_paths_ GUARDED_BY(mutex_);
  std::unordered_set<std::uint64_t> journal_looked_up_ GUARDED_BY(mutex_);  ///< node ids
};

}  // namespace sluice::fuse
