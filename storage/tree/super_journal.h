// The super-journal of a transaction over attached databases. Its removal is the commit (decision 0025).
#pragma once

#include "storage/store.h"

namespace sluice::storage {

/// Returns the backing path of the file that a client has named, or "" if the mount lacks it. A client may
/// see the mount under any path, so each tail of `client_path` is tried as a name in the mount.
std::string find_in_mount(Store& store, const std::string& client_path);

/// Runs `remove`, which must remove the journal at the backing path `path` without committing it. Then
/// removes the super-journal if no other journal in the mount names it, like pager_delsuper() in SQLite's
/// pager.c. A fenced client's own removal of the super-journal then fails, and so does its COMMIT.
/// Thread-safe.
Result<void> discard_journal(Store& store, const std::string& path, FunctionRef<Result<void>()> remove);

}  // namespace sluice::storage
