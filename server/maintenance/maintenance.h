// Periodic work: log retention and page checksum checkpoints.
#pragma once

#include "storage/store.h"

namespace sluice::server {

/// Maintains every database. Logs a failure and continues with the next one.
void maintain_databases(storage::Store& store, storage::Database::Checkpoint checkpoint);

}  // namespace sluice::server
