// The steps of a rename that a primary, a replica and their recovery have in common (decision 0024).
#pragma once

#include <vector>

#include "storage/store.h"
#include "storage/tree/manifest/manifest_format.h"

namespace sluice::storage {

/// Indexed by page number - 1. Checksum{} if unknown.
using PageSums = std::vector<Checksum>;
/// Takes the commit lock.
PageSums page_sums_of(Database& database);

/// The rename of `source`, which has content, to `target`. Neither may change until it is logged.
Rename describe_rename(const Database& source, const Database& target, Epoch epoch, std::int64_t now_ms);
/// Restarts the target's log at the rename. `sums` may be empty. Durable.
Result<void> log_target(Database& target, const Rename& rename, const PageSums& sums)
    REQUIRES(target.commit_mutex());
/// Logs the deletion of the source, which must not be beyond the rename. The caller syncs the log.
Result<void> log_source(Database& source, const Rename& rename, NodeId node) REQUIRES(source.commit_mutex());

/// A primary calls these before it renames a file or directory with databases, and after it has logged or
/// abandoned that. The first one is durable. `has_stale_side_files`: any WAL or journal of `to` belongs to a
/// database that the rename replaces.
Result<void> begin_rename(const Store& store, const std::string& from, const std::string& to,
                          bool has_stale_side_files);
void end_rename(const Store& store);

/// Takes the place of begin_rename() if a file without a change log, such as an encrypted copy, replaces the
/// database `to`. The mount moves the old WAL and journal to lost+found after the rename; after a crash,
/// recovery does. Durable. Does nothing and returns false if `from` was renamed before a hot restart.
Result<bool> begin_replacement(const Store& store, const std::string& from, const std::string& to);
/// Call it before replying to the rename, while the kernel keeps clients from creating a new WAL. Durable.
/// If the rename has failed, call end_rename() instead.
Result<void> end_replacement(const Store& store, const std::string& to);

/// Logs the deletion of each database over which a former primary had just renamed an ordinary file. Call it
/// before adopt_files(), which would take that file for the database, and its former name for removed.
Result<void> delete_replaced_databases(Store& store);

/// Completes a rename that the previous process has begun, in either role. Call it before any other recovery.
Result<void> recover_renames(Store& store);

/// How a node that becomes the primary completes one rename.
class RenameCompleter {
 public:
  virtual ~RenameCompleter() = default;
  /// The source is at its last position.
  virtual Result<void> rename(const Rename& rename) = 0;
  /// The target has arrived by other means.
  virtual Result<void> delete_source(const Rename& rename) = 0;
};
/// Completes, in order, the renames of the manifest for which this replica has the content.
Result<void> complete_renames(const Store& store, RenameCompleter& completer);
/// The same after Replica::recover(), without a mount.
Result<void> complete_renames(Store& store);
/// Removes the renames that the logs do not include from the manifest. A primary calls it before it logs
/// anything, because its change sets may take the TXIDs of such a rename.
Result<void> drop_incomplete_renames(Store& store);
/// Removes all renames from the manifest, durably. Call it before the databases get states from another
/// history, in which the TXIDs of these renames mean nothing.
Result<void> drop_all_renames(Store& store);

}  // namespace sluice::storage
