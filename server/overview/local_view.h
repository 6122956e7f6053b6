#pragma once

#include "api/cluster_status.h"
#include "server/overview/status_history.h"

namespace sluice::server {

/// The cluster as one node knows it without asking the others. `now_ms` is the wall clock.
ClusterStatus local_view(const NodeStatus& status, const StatusHistory& history, std::int64_t now_ms);

}  // namespace sluice::server
