// Checks, mounts and unmounts the mount point, and finds the processes that keep it busy.
#pragma once

#include <sys/types.h>

#include <string>

#include "base/errors.h"
#include "base/fd.h"

namespace sluice::fuse {

/// Returns the canonical absolute path. Sends no request to a file system mounted there.
Result<std::string> resolve_mount_point(const std::string& path);

/// Validates the mount point and returns its absolute path. Detaches a dead Sluice mount. Returns
/// Errc::invalid_argument if it is missing, not an empty directory, a live Sluice mount, or contains or lies
/// inside `backing_dir` (an absolute path).
Result<std::string> check_mount_point(const std::string& path, const std::string& backing_dir);

/// Detaches a dead Sluice mount at `path`, which would hold files of the data directory open. Returns
/// Errc::invalid_argument for a dead mount of another file system.
Result<void> detach_if_dead(const std::string& path);

/// Mounts at `path` and returns the /dev/fuse connection. Uses fusermount3 if the user lacks CAP_SYS_ADMIN.
/// Errc::unsupported: /dev/fuse, privileges or fusermount3 are missing.
Result<UniqueFd> mount_fuse(const std::string& path, bool allow_other, const std::string& source = "sluice");

/// Returns the device number of the Sluice mount at the absolute `path`. Sends no FUSE request.
Result<dev_t> device_of(const std::string& path);

/// Unmounts `path` if `device` is mounted there. Returns Errc::busy while files are open.
Result<void> unmount(const std::string& path, dev_t device, bool detach);

/// The name of Mount::open_abort_file() in MountOptions::descriptors.
inline constexpr const char* kAbortName = "fuse-abort";

/// "1234 (sqlite3), 1240 (bash)": processes with files, mappings, working or root directories in the mount;
/// empty if none.
std::string mount_users(const std::string& path, dev_t device);

}  // namespace sluice::fuse
