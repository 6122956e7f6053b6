// What a data directory needs before it is mounted in a role, and above all when that is not its last one.
#pragma once

#include <map>
#include <string>

#include "storage/store.h"

namespace sluice::server {

/// Replica: replays the log into the database files (a directory last used by a primary: after
/// leave_primary_role()). Primary: a directory last
/// used by a replica is made whole: the log is replayed, the replica's WALs are folded into the files.
/// Records the role. `refused`: OrphanFence::refused().
Result<void> prepare_role(storage::Store& store, storage::Role role,
                          const std::map<std::string, Error>& refused = {});

/// Lets SQLite itself move the WAL's content into the database file and remove the WAL, or roll a journal
/// back. Of a file that nobody has open; what is in the WAL is in the change log already (I1).
Result<void> checkpoint_wal(const std::string& path);

}  // namespace sluice::server
