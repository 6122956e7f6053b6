// Commits that a replica's clients made after the node died. With `replica-writes: wait`, a waiting client
// gets SQLite's write lock when the node's locks are released. Its commit succeeds but is in no change log.
#pragma once

#include <string>

#include "storage/sqlite/wal_index.h"
#include "storage/store.h"

namespace sluice::storage {

/// True if `index`, a valid header from a replica's database, shows such commits.
Result<bool> has_unlogged_commits(const Store& store, const std::string& name,
                                  const sqlite::WalIndexHeader& index);
/// Writes the marker. Call it before moving a wal-index that keep_unlogged_commits() has not seen. The marker
/// stays until the database is recovered, because the file may contain pages of those commits.
Result<void> note_unlogged_commits(const Store& store, const std::string& name);
Result<void> forget_unlogged_commits(const Store& store, const std::string& name);

/// Copies each database with such commits to lost+found as its clients last saw it, with a report (I8). Runs
/// before the mount and before recovery, which must not proceed after an error such as Errc::no_space.
Result<void> keep_unlogged_commits(Store& store);

}  // namespace sluice::storage
