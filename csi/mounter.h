// The plugin's privileged operations. `volume` is the canonical path of a volume (base/csi_volume.h).
// No function waits for a pod's FUSE server. Calls for one volume must not overlap.
#pragma once

#include <sys/socket.h>

#include <string>

#include "base/errors.h"
#include "base/fd.h"

namespace sluice::csi {

/// Creates the directory and mounts the volume's tmpfs, unless it is there. Errc::exists: another file system
/// is mounted there.
Result<void> mount_volume(const std::string& volume);
/// Removes all mounts of the volume, and its directory. Idempotent.
Result<void> unmount_volume(const std::string& volume);

/// Puts a new listening socket into the volume, in place of any earlier one. The socket is created under a
/// temporary name in the directory `scratch`, so no two calls may overlap.
Result<UniqueFd> mount_socket(const std::string& volume, int scratch);

struct FuseConnection {
  UniqueFd device;
  UniqueFd abort_file;
};

/// Mounts FUSE for the user, the group and the PID namespace of `server`, which runs in `container`.
Result<FuseConnection> mount_fuse(const std::string& volume, const ucred& server,
                                  const std::string& container);
/// Returns the container that mount_fuse() was given, or "" if the volume has no FUSE mount.
std::string fuse_container(const std::string& volume);
/// Aborts the connection and detaches the mount, if there is one. Errc::busy: a process keeps one of the
/// connection's requests from ending, so the mount stays until a later call.
Result<void> unmount_fuse(const std::string& volume);

/// Creates the directory `target`, and bind-mounts the Sluice mount `source` there. Needs Linux 5.12.
Result<void> bind_fuse(const std::string& source, const std::string& target, bool is_read_only);
/// Reverses bind_fuse(), also if the mount has died. Idempotent.
Result<void> unbind_fuse(const std::string& target);

}  // namespace sluice::csi
