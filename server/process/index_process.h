// The process that maps wal-indexes for a replica on the plain path: storage/wal/wal_index_process.h.
#pragma once

#include "base/descriptor_store.h"
#include "storage/replica/replica.h"

namespace sluice::server {

/// Starts `sluice internal-wal-index`, which exits when the returned socket is closed. Stores its pidfd in
/// `descriptors` for the next worker; pass null if hot restart is off.
Result<storage::HelperProcess> start_index_process(DescriptorStore* descriptors);

/// After a hot restart, waits for the previous worker's wal-index process, which may still be writing, and
/// kills it after 5 s. The mount must already be served, because that process may be blocked on it.
Result<void> await_end_of_index_process(DescriptorStore& descriptors);

/// Implements `sluice internal-wal-index`. Returns the exit code.
int run_index_process();

}  // namespace sluice::server
