#pragma once

#include "storage/mount_access.h"
#include "storage/replica/commit_image.h"

namespace sluice::storage {

/// True if the journal of `name` would roll the database back to no pages: its creation has not committed.
bool has_journal_of_creation(const Store& store, const std::string& name);

/// Writes `image`, a whole database file, to the missing or empty file `name`, if its creator may. It uses a
/// rollback journal as SQLite does, so the commit is atomic, waits for a quorum, and appears to connections
/// that have the empty file open. Errc::exists if the file has committed content; Errc::corrupt if `image`
/// does not consist of whole pages.
Result<void> write_first_commit(const Store& store, MountAccess& access, const std::string& name,
                                const CommitImage& image, const NewDatabase& creation);

}  // namespace sluice::storage
