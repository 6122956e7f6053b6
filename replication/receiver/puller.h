// Fetches databases from another member while nobody is the primary (decision 0009, step 4): over a stream
// like a replica's, but only those that are asked for, and from a node that need not be the primary.
#pragma once

#include <map>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/thread_pool.h"
#include "replication/receiver/subscriber.h"
#include "storage/replica/replica.h"

namespace sluice::replication {

/// `source`: as for a subscriber; primary_url is the member's, pull_for the epoch that this node is about to
/// begin. Returns when every one of `databases` is at least where the member was when it was asked, durably;
/// what only this node had of them is kept before (storage/divergence/diverged.h). No subscriber may work on
/// `replica` meanwhile. Errc::deadline; Errc::unavailable: not reachable, or it broke off (asking again goes
/// on where it was); Errc::not_found: the member lacks one; Errc::stale_epoch: a later epoch was promised
/// here.
Result<void> pull_databases(storage::Replica& replica, Clock& clock, ThreadPool& pool,
                            const SubscriberOptions& source, const std::vector<std::string>& databases,
                            MonotonicTime deadline);

}  // namespace sluice::replication
