// I7: keeps a primary from replicating files that were removed or changed while it was stopped (decision
// 0018). Call these functions at a cold start, before capture recovers, if the node was last a primary.
#pragma once

#include <map>
#include <string>

#include "storage/store.h"

namespace sluice::fuse {

/// Rolls forward the databases whose files are behind their change log. Returns those whose files are missing
/// or do not continue the log, each with the reason. Skips the names in `in_use`. Reads a whole database only
/// if its files may have changed.
std::map<std::string, Error> find_lost_databases(storage::Store& store,
                                                 const std::map<std::string, Error>& in_use = {});

/// Serves each withheld database again if its files continue its change log, or can be rolled forward.
Result<void> release_restored_databases(storage::Store& store);

}  // namespace sluice::fuse
