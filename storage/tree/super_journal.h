// The super-journal of a transaction over attached databases. Its removal is the commit (decision 0025).
#pragma once

#include "storage/store.h"

namespace sluice::storage {

/// Returns the backing path of the file that a client has named, or "" if the mount lacks it. A client may
/// see the mount under any path, so each tail of `client_path` is tried as a name in the mount.
std::string find_in_mount(Store& store, const std::string& client_path);

/// Returns the last component of a super-journal's path. A journal records the path as the client sees it,
/// and this part is random enough to identify the file.
std::string super_journal_id(std::string_view path);

/// Returns the super_journal_id() that the journal of `database` names, or "" if there is none. Thread-safe.
Result<std::string> read_super_journal_id(Store& store, const std::string& database);

/// True if the removal of `super_journal`, a path in the mount, commits the journal of `database`. If that
/// journal is unreadable, the list in the super-journal decides. Thread-safe.
bool takes_part(Store& store, const std::string& database, std::string_view super_journal);

/// True if `written`, the data of one write to the journal of `database`, is the path of a super-journal that
/// is local or not in the mount (writeSuperJournal() in SQLite's pager.c). The node could not refuse that
/// file's removal, and SQLite ignores later errors, so the caller must refuse this write. Logs the cause.
/// Thread-safe.
bool names_foreign_super_journal(Store& store, const std::string& database, ByteView written);

/// Runs `remove`, which must remove the journal at the backing path `path` without committing it. Then
/// removes the super-journal if no other journal in the mount names it, like pager_delsuper() in SQLite's
/// pager.c. A fenced client's own removal of the super-journal then fails, and so does its COMMIT.
/// Thread-safe.
Result<void> discard_journal(Store& store, const std::string& path, FunctionRef<Result<void>()> remove);

}  // namespace sluice::storage
