// The status of the instances and volumes of this machine, including what their nodes cannot report
// themselves. The functions block.
#pragma once

#include "api/cluster_status.h"
#include "host/local_node.h"
#include "host/node_client.h"

namespace sluice::host {

/// Completes the `answer` of `node` to /v1/cluster. The result has no nodes if that is an error, which is
/// then a problem unless `node` is a volume that is not in use.
ClusterStatus complete_status(const LocalNode& node, Result<ClusterStatus> answer);

/// Requests /v1/cluster, and gives up if the node hangs.
Result<ClusterStatus> ask_for_status(const NodeArguments& arguments);

/// One entry for each of local_nodes(), and one for the volumes' service if that has a problem.
std::vector<ClusterStatus> machine_status();

/// The entry for the volumes' service; empty if it has no problem, or is not installed.
std::vector<ClusterStatus> volume_service_status();

}  // namespace sluice::host
