// The connection watcher: a child process that ensures that a killed node exits.
//
// A node that is killed while one of its threads is blocked on its own mount (using a file, or invalidating a
// page) never exits, and applications hang with it. No FUSE worker is left to reply, and the blocked thread
// keeps /dev/fuse open (Linux Documentation/filesystems/fuse.rst, "Scenario 1"). The watcher aborts the
// connection, unless a supervisor keeps it for a hot restart.
#pragma once

#include <sys/types.h>

#include <string>

#include "base/descriptor_store.h"
#include "base/errors.h"
#include "fuse/mount/mount.h"

namespace sluice::server {

/// Manages this process's watcher. Main thread only: PR_SET_PDEATHSIG tracks the spawning thread.
class ConnectionWatch {
 public:
  /// Starts `sluice internal-watch`, or restarts it if it was killed. The watcher exits soon after this
  /// process. `descriptors` is nullptr without hot restart. `life` is the path of storage::kLifeFile, which
  /// exists only on a primary; the watcher records this process's exit there.
  void keep_up(fuse::Mount& mount, DescriptorStore* descriptors, const std::string& life);

 private:
  Result<pid_t> start(fuse::Mount& mount, DescriptorStore* descriptors, const std::string& life);
  pid_t process_ = 0;    ///< -1: cannot be started
  UniqueFd abort_file_;  ///< stays open, so that the next supervisor can find it in /proc
};

/// Implements `sluice internal-watch` for the node `parent`. Expects fuse::Mount::open_abort_file as
/// descriptor kWatchedConnection. While the process `supervisor` lives, the connection is left to it.
inline constexpr int kWatchedConnection = 3;
Result<void> watch_connection(pid_t parent, pid_t supervisor = 0);
/// Records the node's exit in storage::kLifeFile. Does nothing if the file does not exist.
Result<void> record_exit(const std::string& life);

}  // namespace sluice::server
