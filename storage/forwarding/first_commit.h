#pragma once

#include "storage/forwarding/commit_image.h"
#include "storage/mount_access.h"

namespace sluice::storage {

/// Writes `image`, a whole database file, to the missing or empty file `name`. It uses a rollback journal as
/// SQLite does, so the commit is atomic, waits for a quorum, and appears to connections that have the empty
/// file open. Errc::exists if the file has content; Errc::corrupt if `image` does not consist of whole pages.
Result<void> write_first_commit(MountAccess& access, const std::string& name, const CommitImage& image,
                                const NewDatabase& creation);

}  // namespace sluice::storage
