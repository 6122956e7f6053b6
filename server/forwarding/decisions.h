// Decides which changes of names a replica sends to the primary. Pure: the caller gathers the facts first.
#pragma once

#include "fuse/lock_arbiter.h"

namespace sluice::server {

/// What a path of a change is on this replica.
enum class PathUse {
  local,  ///< it matches `--local`
  /// An ordinary file, or an unused name at which one may arrive at any moment.
  file,
  database,
  directory_or_link,  ///< of the primary
  wal_or_index,       ///< of a replicated database
  journal,            ///< likewise
  unlisted,           ///< anything else, which exists only on this node
};

/// `target` is the use of the new name of a rename or a link.
bool is_forwarded(fuse::NameChange::Kind kind, PathUse path, PathUse target);

}  // namespace sluice::server
