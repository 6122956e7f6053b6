#pragma once

#include "backup/store/object_store.h"
#include "storage/store.h"

namespace sluice::backup {

/// Errc::position if the node's own cluster has uploaded changes that `local` lacks, as after its disk has
/// returned to a snapshot. It reads only the restore points, so its cost does not grow with the number of
/// databases. Blocks on the store.
Result<void> check_has_no_newer_state(ObjectStore& store, const storage::Store& local,
                                      const storage::LocalPatterns& excluded);

}  // namespace sluice::backup
