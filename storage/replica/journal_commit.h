#pragma once

#include "storage/replica/forwarding_database.h"
#include "storage/replica/replica_files.h"

namespace sluice::storage {

/// Encodes the difference between `pending` and the database at its logged position. The caller holds the
/// commit lock. Errc::unsupported if the page size differs; Errc::corrupt if `pending` is no database.
Result<JournalCommit> encode_journal_commit(ReplicaFiles& files, const PendingFile& pending, Epoch epoch);

}  // namespace sluice::storage
