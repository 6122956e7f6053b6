// I23 on a replica, which has no capture to notice what another program does to its backing files.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "server/maintenance/verify.h"
#include "storage/store.h"

namespace sluice::server {

/// The databases that the previous process suspected, and those whose files have changed since its clean
/// stop. Call it before storage::adopt_files().
std::vector<std::string> find_suspects(storage::Store& store);
/// Passes the guard's suspicions to the next process.
void note_suspects(storage::Store& store);

/// Compares the database with its checksums if the guard suspects its file, and otherwise returns nullopt.
/// The suspicion stays while pages are wrong, so that a promotion before their repair finds it too. Blocks.
Result<std::optional<VerifyReport>> compare_suspect(storage::Store& store, const std::string& name,
                                                    const VerifyOptions& options);

}  // namespace sluice::server
