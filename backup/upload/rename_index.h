#pragma once

#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/mutex.h"
#include "storage/store.h"
#include "storage/tree/manifest/manifest_format.h"

namespace sluice::backup {

/// Finds the renames of a primary's manifest by the name of a database. Does no I/O. Thread-safe.
class RenameIndex {
 public:
  /// `local` outlives it.
  explicit RenameIndex(storage::Store& local) : local_(local) {}

  /// The renames from or to `name` that the log of their target includes, oldest first. The source's log goes
  /// beyond a rename only after that.
  storage::Renames of(const std::string& name) const EXCLUDES(mutex_);

  /// The last of the consecutive renames that have moved one database.
  struct Trace {
    storage::Rename last;
    /// The time at which another database was renamed to `last.to` and replaced this one.
    std::optional<std::int64_t> replaced_ms;
  };
  /// Follows the database of `rename` through the later renames.
  Trace trace(const storage::Rename& rename) const EXCLUDES(mutex_);
  /// The manifest's entry for the database with this identity, which has or had `name`. nullopt if it has
  /// been deleted or replaced.
  std::optional<storage::ManifestEntry> find_entry(const std::string& name, DatabaseId identity) const;

 private:
  storage::Store& local_;
  mutable Mutex mutex_{"RenameIndex"};
  mutable std::shared_ptr<const storage::Renames> indexed_ GUARDED_BY(mutex_);
  mutable std::map<std::string, std::vector<const storage::Rename*>> by_name_ GUARDED_BY(mutex_);
};

}  // namespace sluice::backup
