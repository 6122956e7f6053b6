// Upgrades a data directory from an older format (docs/internals/formats.md).
#pragma once

#include <string>

#include "base/function_ref.h"
#include "base/os.h"

namespace sluice::storage {

/// Copies the markers and the epoch file to their format 2 paths, makes the copies durable, and then calls
/// `commit`, which must record format 2 atomically and durably. After a crash or an error the directory is
/// therefore complete in the format that node.json states. The caller holds DATA/lock, has created
/// DATA/state, and empties DATA/tmp afterwards.
Result<void> upgrade_from_format_1(FileSystem& fs, const std::string& data_dir,
                                   FunctionRef<Result<void>()> commit);

/// Call at every start, before emptying DATA/tmp. If format 1 files remain, this makes node.json durable
/// before any of them is removed: the previous process may have died inside `commit`.
Result<void> finish_upgrade(FileSystem& fs, const std::string& data_dir);

}  // namespace sluice::storage
