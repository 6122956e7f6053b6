#pragma once

#include <string>
#include <unordered_set>

#include "base/mutex.h"
#include "fuse/ops/parts.h"

namespace sluice::fuse {

/// Tells the mount which files are databases, and notices when SQLite uses an ordinary file (decision 0049).
/// A mount without a store has no ordinary files, and goes by SQLite's magic string. Thread-safe.
class DatabaseDetector {
 public:
  explicit DatabaseDetector(const OperationParts& parts) : p_(parts) {}

  /// True if `--local` keeps `path` on this node. The mount then treats a database like any other file.
  bool is_local(const std::string& path) const;
  /// True if capture must see the writes to the regular file at `path`.
  bool is_database(const std::string& path) const;
  /// True if a change log would lose nothing of the file at `path`.
  bool fits_in_pages(const std::string& path) const;
  /// True if `path`, which has the name of a side file of `base`, is one.
  bool is_side_file(const std::string& path, const std::string& base) const;
  /// True if `data` may be page 1 of a database, and SQLite has used `path` before.
  bool may_be_first_page(const std::string& path, ByteView data) const EXCLUDES(mutex_);
  /// Records a lookup of the `side` file of `base`. Returns true if `base` is an ordinary file that SQLite
  /// can use, and the lookups show that it does.
  bool note_lookup(const NodeView& base, FileKind side) EXCLUDES(mutex_);

 private:
  void remember_path(const std::string& path) EXCLUDES(mutex_);

  const OperationParts& p_;
  mutable Mutex mutex_{"DatabaseDetector"};
  /// Hashes of the paths that SQLite has used. A replica has no change log for a local file.
  std::unordered_set<std::size_t> sqlite_paths_ GUARDED_BY(mutex_);
  std::unordered_set<std::uint64_t> journal_looked_up_ GUARDED_BY(mutex_);  ///< node ids
};

}  // namespace sluice::fuse
