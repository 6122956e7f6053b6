// Mounts and unmounts without CAP_SYS_ADMIN, through the set-user-ID program fusermount3 (package fuse3).
#pragma once

#include <string>

#include "base/errors.h"
#include "base/fd.h"

namespace sluice::fuse {

/// Mounts at `path` and returns the /dev/fuse descriptor. Errc::unsupported: fusermount3 is missing or
/// failed. Errc::invalid_argument: /etc/fuse.conf does not permit `allow_other`.
Result<UniqueFd> fusermount(const std::string& path, bool allow_other);

/// Returns Errc::busy while files are open, unless `detach` is set.
Result<void> fuserunmount(const std::string& path, bool detach);

/// True if this fuse.conf text lets unprivileged users mount with allow_other.
bool permits_allow_other(const std::string& fuse_conf);

}  // namespace sluice::fuse
