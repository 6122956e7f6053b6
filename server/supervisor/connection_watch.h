// The connection watcher: a child process that ensures that a killed node exits.
//
// A node that is killed while one of its threads is blocked on its own mount (using a file, or invalidating a
// page) never exits, and applications hang with it. No FUSE worker is left to reply, and the blocked thread
// keeps /dev/fuse open (Linux Documentation/filesystems/fuse.rst, "Scenario 1"). The watcher aborts the
// connection or, if a hot restart needs the connection, fails only the requests that block the exit.
#pragma once

#include <sys/types.h>

#include <string>

#include "base/descriptor_store.h"
#include "base/errors.h"
#include "fuse/mount/mount.h"

namespace sluice::server {

/// The process that keeps the FUSE connection open if the node dies.
struct Successor {
  enum Kind {
    none,
    supervisor,       ///< process `pid`; while it lives, it unblocks a dying node itself
    service_manager,  ///< only starts the next worker after this one has exited
  };
  Kind kind = none;
  pid_t pid = 0;
};

/// Manages this process's watcher. Main thread only: PR_SET_PDEATHSIG tracks the spawning thread.
class ConnectionWatch {
 public:
  /// Starts `sluice internal-watch`, or restarts it if it was killed. The watcher exits soon after this
  /// process. `descriptors` (may be null) receives the connection's abort file as kAbortName. `life` is the
  /// path of storage::kLifeFile, which exists only on a primary; the watcher records this process's exit
  /// there.
  void keep_up(fuse::Mount& mount, DescriptorStore* descriptors, const Successor& successor,
               const std::string& life);

  /// Under a service manager, waits for the previous worker's watcher to exit, or returns Errc::deadline.
  /// That watcher reads requests, and only a later FUSE_NOTIFY_RESEND redelivers those it leaves unanswered.
  static Result<void> await_end(DescriptorStore& descriptors);

 private:
  Result<pid_t> start(fuse::Mount& mount, DescriptorStore* descriptors, const Successor& successor,
                      const std::string& life) const;
  pid_t process_ = 0;  ///< -1: cannot be started
};

/// Implements `sluice internal-watch` for the node `parent`. Expects fuse::Mount::open_abort_file as
/// descriptor kWatchedConnection and, under a service manager, /dev/fuse as kWatchedDevice.
inline constexpr int kWatchedConnection = 3;
inline constexpr int kWatchedDevice = 4;
Result<void> watch_connection(pid_t parent, const Successor& successor = {});
/// Records the node's exit in storage::kLifeFile. Does nothing if the file does not exist.
Result<void> record_exit(const std::string& life);

}  // namespace sluice::server
