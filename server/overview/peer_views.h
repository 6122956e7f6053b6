#pragma once

#include <string>
#include <vector>

#include "api/cluster_status.h"
#include "net/credentials.h"
#include "server/status/status.h"

namespace sluice::server {

/// Another node's local_view().
struct PeerView {
  std::string url;
  /// Errc::unavailable: the node did not answer. Errc::unsupported: this node's role may not read its report.
  Result<ClusterStatus> view;
};

/// Asks the members and the upstream node in parallel, and blocks for at most a few seconds. It never
/// contacts an edge replica, which could advertise any URL to obtain `credentials`.
std::vector<PeerView> ask_peers(const NodeStatus& status, const net::Credentials& credentials);

}  // namespace sluice::server
