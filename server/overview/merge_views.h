#pragma once

#include <vector>

#include "server/overview/peer_views.h"

namespace sluice::server {

/// Combines a node's local_view() with those of its peers, and adds the problems that no single node can see.
/// The databases and backups are the primary's, if it has answered.
ClusterStatus merge_views(ClusterStatus own, const std::vector<PeerView>& peers);

}  // namespace sluice::server
