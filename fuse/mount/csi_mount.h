// Mounts without privileges in a Kubernetes pod, through the CSI plugin (base/csi_volume.h).
#pragma once

#include <string>

#include "base/errors.h"
#include "base/fd.h"

namespace sluice::fuse {

/// True if `path` is a name in a volume of the plugin. Only the plugin can mount and unmount there.
bool is_in_csi_volume(const std::string& path);

struct CsiMount {
  UniqueFd device;      ///< the /dev/fuse connection
  UniqueFd abort_file;  ///< see open_fuse_abort_file()
};

/// Asks the plugin to mount at the canonical `path`, and waits up to a minute for a plugin that is
/// restarting. Errc::unavailable: the plugin is down or refuses. Errc::invalid_argument: `allow_other` is
/// set, or the volume has not been propagated.
Result<CsiMount> mount_through_csi(const std::string& path, bool allow_other);

}  // namespace sluice::fuse
