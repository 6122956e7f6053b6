#pragma once

#include <vector>

#include "base/latency_histogram.h"
#include "replication/tokens/token_queue.h"

namespace sluice::server {

struct ForwardingStatus {
  /// On the primary, every token in use. On a replica, those that it holds.
  std::vector<replication::TokenStatus> tokens;
  LatencyCounts wait_latency{};    ///< from this node's request for a token to the grant
  LatencyCounts commit_latency{};  ///< replica: from sending a commit to the primary's reply
};

}  // namespace sluice::server
