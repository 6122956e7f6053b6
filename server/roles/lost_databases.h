// I7: keeps a primary from replicating files that were removed, or replaced by older ones, while it was
// stopped (decision 0018). Call these functions at a cold start, before recovery, if the node was last a
// primary.
#pragma once

#include <map>
#include <string>

#include "storage/store.h"

namespace sluice::server {

/// Returns the databases whose files are missing or older than their change log, each with the reason. Reads
/// a database only if its file times show a change.
std::map<std::string, Error> find_lost_databases(storage::Store& store);

/// Like Store::withhold(). If the operator then removes the `withheld` file, the next start replicates the
/// files as they are.
Result<void> withhold_lost_database(storage::Store& store, const std::string& name);

/// Serves each withheld database again if its files have the content of its last position.
Result<void> release_restored_databases(storage::Store& store);

}  // namespace sluice::server
