// A process beside the daemon that sees to it that the daemon ends should it be killed.
//
// A daemon that is killed while one of its threads waits for its own mount (a file opened through it, a page
// of it being invalidated) never ends: the thread waits for an answer that no worker gives any more, and as
// long as it lives so does its /dev/fuse, whose closing is what would end the wait (the kernel's
// Documentation/filesystems/fuse.rst, "Scenario 1"). Applications would wait with it. So the watch cuts the
// connection; or, where somebody keeps that for the next daemon, it answers these threads, which only the
// dead one would hear.
#pragma once

#include <sys/types.h>

#include <string>

#include "base/descriptor_store.h"
#include "base/errors.h"
#include "fuse/mount/mount.h"

namespace sluice::server {

/// Who takes the connection over should the daemon die.
struct Successor {
  enum Kind {
    none,
    supervisor,  ///< the process `pid`, which helps a daemon to end, too: while it lives the watch leaves
                 ///< that to it
    service_manager,  ///< starts the next daemon when this one has ended, and knows nothing else
  };
  Kind kind = none;
  pid_t pid = 0;
};

/// This process's watch. For its main thread: the end of that is what the watch is told of.
class ConnectionWatch {
 public:
  /// Starts `sluice internal-watch` if there is none, also when somebody has killed it. It ends by itself,
  /// soon after this process has. `descriptors`: where a successor finds the switch that aborts the
  /// connection (kAbortName); may be nullptr. `life`: storage::kLifeFile, in which the watch notes the end of
  /// this process, if it is there then: it is while the node is the primary.
  void keep_up(fuse::Mount& mount, DescriptorStore* descriptors, const Successor& successor,
               const std::string& life);

  /// For a process that a service manager has started: waits until the watch of the one before has ended. It
  /// reads requests of the connection, and those that it leaves come again only to who asks for them later.
  static Result<void> await_end(DescriptorStore& descriptors);

 private:
  Result<pid_t> start(fuse::Mount& mount, DescriptorStore* descriptors, const Successor& successor,
                      const std::string& life) const;
  pid_t process_ = 0;  ///< -1: cannot be started
};

/// What `sluice internal-watch` does. `parent`: process id of the daemon. Descriptors:
/// fuse::Mount::open_abort_file as kWatchedConnection, for a service manager the connection as
/// kWatchedDevice.
inline constexpr int kWatchedConnection = 3;
inline constexpr int kWatchedDevice = 4;
Result<void> watch_connection(pid_t parent, const Successor& successor = {});
/// Nothing if the file is gone: so is the node.
Result<void> note_end(const std::string& life);

}  // namespace sluice::server
