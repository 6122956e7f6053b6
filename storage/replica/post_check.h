// Does a change set lead where it says?
#pragma once

#include <span>

#include "storage/database.h"
#include "storage/replica/replica.h"

namespace sluice::storage::apply {

/// I4: the rolling checksum over the database's own pages, with this change set's in their place, must be the
/// announced one. `sums`: of the pages in it. The commit lock is held. Errc::position, Errc::corrupt.
Result<void> check_post(Database& database, const IncomingChangeSet& head,
                        std::span<const Database::PageSum> sums, Bytes& scratch);

}  // namespace sluice::storage::apply
