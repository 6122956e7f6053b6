#pragma once

#include <vector>

#include "api/cluster_status.h"
#include "server/status/status.h"

namespace sluice::server {

/// The problems that a node can see in its own status. Of each kind, it lists five and counts the others.
/// `now_ms` is the wall clock.
std::vector<Problem> find_problems(const NodeStatus& status, std::int64_t now_ms);

}  // namespace sluice::server
