// Keeps the failure of one database from ending a start or a role change.
#pragma once

#include <string>

#include "storage/store.h"

namespace sluice::storage {

/// True if `error` comes from the disk or the process rather than from one database's files. Moving the
/// database away would not help, and might happen to every database.
bool affects_whole_node(const Error& error);

/// If `outcome` is a failure of this database alone, moves its files to lost+found and succeeds; a replica
/// then needs a snapshot. Otherwise returns `outcome`. Call it only before the mount.
Result<void> quarantine_on_failure(Store& store, const std::string& name, const Result<void>& outcome);

}  // namespace sluice::storage
