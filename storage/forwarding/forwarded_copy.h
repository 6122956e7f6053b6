#pragma once

#include "storage/mount_access.h"
#include "storage/replica/commit_image.h"

namespace sluice::storage {

/// Writes `image` to the file `name` through the mount, as `cp` would if `file.copier` ran it on the primary,
/// except that it replaces a database atomically. The caller has that database's WAL open, if there is one.
/// Returns the checksum that the database will have once capture has read the file. Errc::corrupt, with
/// nothing changed, unless `image` is empty or an unencrypted database.
Result<Checksum> write_copy(const Store& store, MountAccess& access, const std::string& name,
                            const CommitImage& image, const NewDatabase& file);

}  // namespace sluice::storage
