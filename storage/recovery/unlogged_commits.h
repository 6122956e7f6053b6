// Commits that a replica's clients made after the node had died. Who waits for SQLite's write lock
// (`replica-writes: wait`) gets it then, because a process's locks end with it, and commits into the WAL:
// acknowledged, and in no change log.
#pragma once

#include <string>

#include "storage/sqlite/wal_index.h"
#include "storage/store.h"

namespace sluice::storage {

/// Does the wal-index say so? `index` is intact, of a database that is or was a replica's.
Result<bool> has_unlogged_commits(const Store& store, const std::string& name,
                                  const sqlite::WalIndexHeader& index);
/// For who moves the wal-index away before keep_unlogged_commits() could see it.
Result<void> note_unlogged_commits(const Store& store, const std::string& name);
/// A note is there until the database was recovered; its file may have any of those commits' pages.
Result<bool> were_unlogged_commits(const Store& store, const std::string& name);
Result<void> forget_unlogged_commits(const Store& store, const std::string& name);

/// Before a mount and before recovery: every database with such commits is copied to lost+found as its
/// clients saw it last, with a report (I8). Errc::no_space: there is no room for the copy, and nothing may be
/// recovered yet.
Result<void> keep_unlogged_commits(Store& store);

}  // namespace sluice::storage
