// Converts a former primary's data directory into a replica's.
#pragma once

#include <map>
#include <string>

#include "storage/store.h"

namespace sluice::server {

/// Runs before the mount, and can be repeated after a crash. Captures the remaining commits, checkpoints
/// every database and records the role. When the new primary connects, only the transactions that it lacks go
/// to lost+found (I8). Quarantines databases that cannot be captured, and those in `refused`
/// (OrphanFence::refused()), which another process may still write.
Result<void> leave_primary_role(storage::Store& store, const std::map<std::string, Error>& refused);

}  // namespace sluice::server
