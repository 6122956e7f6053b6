// Tells this node's versions of an ordinary file from another node's (docs/internals/files.md).
#pragma once

#include "storage/store.h"
#include "storage/tree/content/file_table.h"

namespace sluice::storage {

/// True if `own` has a modification that a close must still confirm, and `arriving` is not this
/// node's own version. `own` must then lose its names, whatever bytes `arriving` has.
bool is_rival(Store& store, const FileTable::View& own, const FileVersion& arriving);

}  // namespace sluice::storage
