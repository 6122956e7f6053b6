// Fetches selected databases from another member before this node becomes the primary (decision 0009, step
// 4). Uses the replication stream; the member need not be a primary.
#pragma once

#include <string>
#include <vector>

#include "base/clock.h"
#include "base/function_ref.h"
#include "base/thread_pool.h"
#include "replication/receiver/subscriber.h"
#include "storage/replica/replica.h"

namespace sluice::replication {

/// Blocks until each of `databases` has durably reached the position that the member had at the request.
/// Diverged local transactions are saved first (storage/divergence/diverged.h). `source.primary_url` is the
/// member's URL, `source.pull_for` the new epoch. No subscriber may use `replica` concurrently.
/// Also takes the member's manifest if it is newer, even if `databases` is empty.
/// Calls `may_continue` regularly, and returns its error.
/// If a connection fails after it has delivered something, the next connection continues the transfer.
/// Errors: Errc::deadline if nothing progresses for `source.stall_timeout_ms`; Errc::unavailable if a
/// connection fails without progress; Errc::not_found if the member lacks a database; Errc::stale_epoch if
/// this node has promised a later epoch.
Result<void> pull_databases(storage::Replica& replica, Clock& clock, ThreadPool& pool,
                            const SubscriberOptions& source, const std::vector<std::string>& databases,
                            FunctionRef<Result<void>()> may_continue);

}  // namespace sluice::replication
