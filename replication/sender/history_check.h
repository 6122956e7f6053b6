// Decides whether a replica would lose transactions or metadata by following this node (I7, decision 0018).
#pragma once

#include <vector>

#include "replication/wire/frames.h"
#include "storage/store.h"

namespace sluice::replication {

/// What the node is that makes the check.
enum class Checker { primary, replica, synced_replica };

/// Returns Errc::position, with the reason, unless every position of the replica is in the history of `store`
/// or the loss has been decided already. Errc::stale_epoch if the replica knows of a later election, or
/// is ahead of a replica in an elected cluster. `hello.history` must be set. Reads the change logs.
/// Thread-safe.
Result<void> check_history(const storage::Store& store, const Hello& hello,
                           const std::vector<Positions::Entry>& positions, Checker checker);

/// True if `own` has gone on without the change set that led to the replica's position, or without its epoch.
/// Another change set may have led to the same TXID since, and a crafted one to the same checksum.
bool is_discarded(const storage::Lineage& own, const Positions::Entry& replica, const Hello& hello);

}  // namespace sluice::replication
