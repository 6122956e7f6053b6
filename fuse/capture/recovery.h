// Finds the databases at start-up, and detects changes made to their files while the node was stopped.
#pragma once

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

/// The names of the databases in the backing tree, including those without a change log.
Result<std::vector<std::string>> find_database_files(storage::Store& store);

/// The record of the previous run: file sizes and times after a clean stop, otherwise the time it ended.
class CleanStop {
 public:
  /// Returns why the recorded position cannot be trusted, or an empty string. A crash alone is no reason,
  /// because every write has passed a gate or is in the WAL. Changed files are one, as is a reboot without a
  /// clean stop.
  std::string_view rescan_reason(storage::Store& store, const std::string& name) const;
  /// True if there is such a reason, or if the time of a crash is unknown and the file's times do not rule
  /// out a later change.
  bool may_have_changed(storage::Store& store, const std::string& name) const;
  /// True if the database's file is missing, and the record shows that it disappeared while no node ran.
  /// Without that evidence, a client may have deleted it just before a crash.
  bool was_removed_offline(storage::Store& store, const std::string& name) const;
  /// True if the node stopped cleanly, with every commit of the database in the change log.
  bool closed_cleanly(const std::string& name) const;
  /// True if the database had a WAL at that clean stop.
  bool left_wal(const std::string& name) const;

 private:
  friend CleanStop read_clean_stop(storage::Store& store);
  bool was_clean_ = false;
  std::map<std::string, std::string> stamps_;
  std::optional<timespec> ended_;  ///< when writes through the mount became impossible
  timespec last_commit_{};         ///< the node was still running then
};

CleanStop read_clean_stop(storage::Store& store);
/// Removes the record. Call before serving requests, which make it out of date.
Result<void> forget_clean_stop(storage::Store& store);
/// Records a clean stop for all databases except `unclean`.
Result<void> note_clean_stop(storage::Store& store, const std::set<std::string>& unclean);

}  // namespace sluice::fuse
