// Prepares the file of a branch (decision 0034). Capture::add_branch() then puts it into the mount.
#pragma once

#include <functional>
#include <string>

#include "server/backup/node_backup.h"
#include "server/maintenance/database_files.h"

namespace sluice::server {

/// Copies the database `source` to a synced file in DATA/tmp with the source's owner and mode. With
/// `time_ms`, the content and the permissions are those of the backup's last point up to that time. Blocks,
/// but keeps no client from writing. Errc::not_found if the database does not exist, or did not then;
/// Errc::unsupported if it is encrypted.
Result<DatabaseCopy> copy_for_branch(storage::Store& store, const NodeBackup& backup,
                                     const std::string& source, std::optional<std::int64_t> time_ms,
                                     const std::function<bool()>& cancelled);

}  // namespace sluice::server
