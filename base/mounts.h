// The mounts of this process's mount namespace. No function sends a request to a mounted file system, which
// could hang. Thread-safe.
#pragma once

#include <sys/types.h>

#include <string>
#include <vector>

#include "base/errors.h"
#include "base/fd.h"

namespace sluice {

inline constexpr const char* kSluiceMountType = "fuse.sluice";
/// The source of a volume's mount, by which its copies in containers can be recognised after it has ended.
inline std::string volume_mount_source(const std::string& mountpoint) {
  return "sluice:" + mountpoint;
}
/// The directory in which `sluice protect` keeps the data below the mount, if that is on a disk of its own.
inline constexpr const char* kCoveredDataName = ".sluice";

/// A line of /proc/self/mountinfo; see proc(5).
struct MountEntry {
  std::string path;
  std::string type;
  std::string source;
  dev_t device = 0;
  bool is_read_only = false;
};

/// `process` is a name in /proc. Returns an empty list if there is no such process, or /proc is not mounted.
std::vector<MountEntry> list_mounts(const std::string& process = "self");
/// Returns the topmost mount at the canonical `path`. Its type is empty if there is none.
MountEntry mounted_at(const std::string& path);
inline bool is_sluice_mount(const std::string& path) {
  return mounted_at(path).type == kSluiceMountType;
}

/// Opens a FUSE connection's fusectl abort file. Any process may later write "1" to the descriptor to abort
/// this connection; it never affects a later connection with the same number.
Result<UniqueFd> open_fuse_abort_file(dev_t device);
/// True while the kernel has requests of a FUSE connection that have not ended. Unmounting waits for them.
Result<bool> has_fuse_requests(dev_t device);

}  // namespace sluice
