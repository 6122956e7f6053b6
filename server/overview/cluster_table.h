#pragma once

#include <string>

#include "server/overview/cluster_status.h"

namespace sluice::server {

/// The first part of `sluice status`: problems, nodes, backups and changes of primary. Safe for a terminal.
std::string cluster_table(const ClusterStatus& status);

}  // namespace sluice::server
