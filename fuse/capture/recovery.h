// Start-up and clean stop of capture: which databases there are, and whether they are as the last run left
// them.
#pragma once

#include <cstdint>
#include <ctime>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "base/function_ref.h"
#include "storage/store.h"

namespace sluice::fuse {

/// Calls `visit` with the path, relative to the mount, of each file in the backing tree.
Result<void> walk_files(storage::Store& store, FunctionRef<Result<void>(const std::string& path)> visit);

/// Names of all SQLite databases in the backing tree, by content.
Result<std::vector<std::string>> find_database_files(storage::Store& store);

/// What the last run left behind: at a clean stop size and modification time of every database's files, else
/// when it ended.
class CleanStop {
 public:
  /// Why recovery must not go on from the recorded position; empty: it may. It may after an unclean stop
  /// (every write since then passed a gate, or is in the WAL), and after a clean one; not if somebody changed
  /// the files while no node ran, nor if the machine was restarted without a clean stop.
  std::string_view rescan_reason(storage::Store& store, const std::string& name) const;

 private:
  friend CleanStop read_clean_stop(storage::Store& store);
  bool was_clean_ = false;
  std::map<std::string, std::string> stamps_;
  std::optional<timespec> ended_;  ///< nobody could change a database file through the mount any more
};

/// What note_clean_stop left, if anything.
CleanStop read_clean_stop(storage::Store& store);
/// Before anything is served: it is true once only.
Result<void> forget_clean_stop(storage::Store& store);
/// `unclean`: databases whose files it does not vouch for.
Result<void> note_clean_stop(storage::Store& store, const std::set<std::string>& unclean);

}  // namespace sluice::fuse
