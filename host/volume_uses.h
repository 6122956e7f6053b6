// Finds the containers that have a volume. The functions read /proc, and send no request to a mount.
#pragma once

#include <set>
#include <string>

namespace sluice::host {

/// Each user is a container's short ID if its control group shows one. Otherwise it is a process, or the path
/// of a bind mount.
struct VolumeUses {
  std::set<std::string> working;  ///< they have the mount that is at the mount point now
  std::set<std::string> lost;     ///< they have the mount of a node that has ended
  bool empty() const { return working.empty() && lost.empty(); }
};
VolumeUses find_volume_uses(const std::string& mountpoint);

}  // namespace sluice::host
