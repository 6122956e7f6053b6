// Verifies a change set's post-apply checksum.
#pragma once

#include <span>

#include "storage/database.h"
#include "storage/replica/replica.h"

namespace sluice::storage {

/// I4: applying the pages with the checksums `sums` must lead to the checksum in `head`. Errc::position,
/// Errc::corrupt.
Result<void> check_post(Database& database, const ChangeSetHeader& head,
                        std::span<const Database::PageSum> sums, Bytes& scratch)
    REQUIRES(database.commit_mutex());

}  // namespace sluice::storage
