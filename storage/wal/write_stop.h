// Stops clients that use a WAL through passthrough, and so send the node no request that it could refuse (I6,
// I9, I11). A poisoned wal-index keeps new transactions from beginning. An immutable WAL also keeps an open
// one from committing. All functions are thread-safe.
#pragma once

#include <array>
#include <optional>
#include <set>
#include <string>

#include "base/errors.h"
#include "storage/sqlite/wal_index.h"

namespace sluice::storage {

using WalIndexHeaders = std::array<std::byte, 2 * sizeof(sqlite::WalIndexHeader)>;

/// Applies sqlite::poison_header() to the open -shm file `name`, and returns the bytes that it wrote. Returns
/// nullopt if the file is too short for any client to have mapped it. A writer that is publishing a commit
/// can undo this once.
Result<std::optional<WalIndexHeaders>> poison_wal_index(int shm, const std::string& name);

/// Checks that files in `directory` can be made immutable and that this blocks writes on open descriptors.
/// Otherwise returns Errc::unsupported with the reason.
Result<void> can_be_immutable(const std::string& directory);
Result<void> set_immutable(const std::string& path, bool immutable);
/// Sets or clears the immutable flag of every WAL in `tree`, except for the databases in `but`. Continues
/// after an error and returns the first one.
Result<void> set_wals_immutable(const std::string& tree, bool immutable,
                                const std::set<std::string>& but = {});

}  // namespace sluice::storage
