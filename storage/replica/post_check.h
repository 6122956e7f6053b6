// Verifies a change set's post-apply checksum.
#pragma once

#include <span>

#include "storage/database.h"
#include "storage/ltx/decoder.h"
#include "storage/replica/replica.h"

namespace sluice::storage {

/// I4: applying the pages with the checksums `sums` must lead to the checksum in `head`. Errc::position,
/// Errc::corrupt.
Result<void> check_post(Database& database, const ChangeSetHeader& head,
                        std::span<const Database::PageSum> sums, Bytes& scratch)
    REQUIRES(database.commit_mutex());

/// Page 1 of the change set that `decode` decodes, without any verification; empty if it has none. Stops at
/// the first page.
Bytes peek_page_one(FunctionRef<Result<void>(ltx::PageVisitor)> decode);

}  // namespace sluice::storage
