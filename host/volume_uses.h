// Finds the containers that have a volume. The functions read /proc, and send no request to a mount.
#pragma once

#include <set>
#include <string>
#include <vector>

#include "api/cluster_status.h"
#include "host/local_node.h"

namespace sluice::host {

/// Each user is a container's short ID if its control group shows one. Otherwise it is a process, or the path
/// of a bind mount.
struct VolumeUses {
  std::set<std::string> working;  ///< they have the mount that is at the mount point now
  std::set<std::string> lost;     ///< they have the mount of a node that has ended
  bool empty() const { return working.empty() && lost.empty(); }
};
VolumeUses find_volume_uses(const std::string& mountpoint);

/// What the volume's node cannot report, because it is not running or does not see the containers. Empty for
/// a node that is no volume.
std::vector<Problem> volume_problems(const LocalNode& volume);

}  // namespace sluice::host
