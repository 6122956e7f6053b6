// The process that maps wal-indexes for a replica on the plain path: storage/wal/wal_index_process.h.
#pragma once

#include "base/descriptor_store.h"
#include "storage/replica/replica.h"

namespace sluice::server {

/// Starts `sluice internal-wal-index`. It ends when the other end of its socket, which only this process has,
/// is closed. `descriptors`: where the process after this one finds it; nullptr: there will be none.
Result<storage::HelperProcess> start_index_process(DescriptorStore* descriptors);

/// After a hot restart: waits for the end of the one that the process before us had, which may be making its
/// last stores. The mount must be served, it may be waiting for that.
Result<void> await_end_of_index_process(DescriptorStore& descriptors);

/// What `sluice internal-wal-index` does.
int run_index_process();

}  // namespace sluice::server
