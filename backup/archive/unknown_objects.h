// Keeps a node or a command from taking objects that it cannot read for the absence of a backup.
#pragma once

#include <functional>
#include <string>
#include <vector>

#include "backup/store/object_store.h"

namespace sluice::backup {

/// Errc::unsupported, with the remedy, if `store` has
///  - a backup of Litestream 0.3 of a database that `is_present` rejects,
///  - the backup of one database at its root, or that of a cluster below its root but none at its root, or
///  - any other unknown object, unless it has `archives` or ordinary files, or `is_present` accepts the empty
///  name.
/// `archives` is the result of find_archives(). `is_present` tells whether the caller has the named database,
/// or for the empty name any data, without this store.
Result<void> refuse_unknown_objects(ObjectStore& store, const std::vector<std::string>& archives,
                                    const std::function<bool(const std::string&)>& is_present);

}  // namespace sluice::backup
