#pragma once

#include "backup/archive/history.h"
#include "backup/archive/recovered_states.h"
#include "backup/archive/tree.h"

namespace sluice::backup {

/// How the latest uploads in a store compare with its last restore point.
enum class Uploads {
  at_point,
  ahead,    ///< some are later
  damaged,  ///< none is later, and the store has lost some
};
/// `history` has a latest() point. Reads the latest files into `tree`. Blocks on the store.
Result<Uploads> compare_uploads(ObjectStore& store, const History& history, const Inventory& inventory,
                                Tree& tree);

/// For a new owner that restores the last restore point. Makes the uploads beyond that point a named point,
/// and lists their databases for the status. Returns the ends of the backup, which the owner continues.
/// Repeating it changes nothing. Blocks on the store.
Result<RecoveredStates> keep_later_commits(ObjectStore& store, std::int64_t now_ms);

}  // namespace sluice::backup
