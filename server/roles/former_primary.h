// The data directory of a node that was the primary becomes a replica's.
#pragma once

#include <map>
#include <string>

#include "storage/store.h"

namespace sluice::server {

/// Before anything is mounted. Captures what was committed and not captured (the process may have been
/// killed), has the databases whole in their files and records the role: from then on they are a replica's,
/// at the positions of their log, and only what the new primary lacks of them goes to lost+found when it
/// connects (I8). One that cannot be captured is set aside whole; it comes anew. So is one of `refused`
/// (OrphanFence::refused()): somebody may still write it. Done again after a crash in the middle.
Result<void> leave_primary_role(storage::Store& store, const std::map<std::string, Error>& refused);

}  // namespace sluice::server
