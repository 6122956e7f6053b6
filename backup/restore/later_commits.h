#pragma once

#include "backup/archive/recovered_states.h"

namespace sluice::backup {

/// For a new owner that restores the last restore point. Makes the uploads beyond that point a named point,
/// and lists their databases for the status. Returns the ends of the backup, which the owner continues.
/// Repeating it changes nothing. Blocks on the store.
Result<RecoveredStates> keep_later_commits(ObjectStore& store, std::int64_t now_ms);

}  // namespace sluice::backup
