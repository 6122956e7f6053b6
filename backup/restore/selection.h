// Chooses the restore points for a restore of all databases while a primary may be uploading.
#pragma once

#include <map>
#include <string>

#include "backup/restore/restore_plan.h"

namespace sluice::backup {

/// The restore point of each name in the store; nullopt if RestorePlanner::plan() finds none.
using Selection = std::map<std::string, std::optional<DatabasePoint>>;

/// The part of a backup that a restore covers.
struct Scope {
  Inventory inventory{};
  std::string directory{};  ///< or the path of one file; empty for everything

  /// True for the directory itself, and for every path below it.
  bool contains(const std::string& path) const {
    return directory.empty() || (path + "/").starts_with(directory + "/");
  }
  /// The part of a contained path below the directory; empty for the directory itself.
  std::string relative(const std::string& path) const {
    return directory.empty() ? path : path.substr(std::min(path.size(), directory.size() + 1));
  }
};

/// The databases in `scope` that have objects in `store`, or ought to have. Sorted.
Result<std::vector<std::string>> find_databases(ObjectStore& store, const Scope& scope);

/// Selects for each name a point that was `target` at some time during the call. A database that the backup
/// has throughout the call is in the selection under at least one name, however it is renamed (I17). `target`
/// is not a TXID. Errc::busy if the renames do not allow a selection.
Result<Selection> select_points(ObjectStore& store, const Target& target, const Scope& scope = {});

/// True if both points have content, and it belongs to the same database.
bool is_same_database(const DatabasePoint& one, const DatabasePoint& other);

}  // namespace sluice::backup
