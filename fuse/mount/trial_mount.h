#pragma once

#include <string>

#include "base/errors.h"

namespace sluice::fuse {

/// What the kernel offers to a FUSE server.
struct KernelFeatures {
  bool passthrough = false;  ///< using it also needs CAP_SYS_ADMIN in the initial user namespace
  bool resend = false;       ///< needed for hot restart
};

/// Mounts on the empty directory `path`, reads the kernel's INIT request and unmounts. `path` is absolute and
/// has no symbolic links. Fails like mount_fuse().
Result<KernelFeatures> trial_mount(const std::string& path, bool allow_other);

}  // namespace sluice::fuse
