// Starts workers, and diagnoses and unblocks a dead worker that cannot exit.
#pragma once

#include <sys/types.h>

#include <map>
#include <string>
#include <string_view>
#include <vector>

#include "base/descriptor_store.h"
#include "base/errors.h"
#include "base/fd.h"

namespace sluice::server {

/// The supervisor's descriptor store. Not thread-safe.
class KeptDescriptors {
 public:
  void keep(std::string_view name, UniqueFd fd) { kept_.insert_or_assign(std::string(name), std::move(fd)); }
  void drop(std::string_view name) { kept_.erase(std::string(name)); }
  /// Drops the descriptors that are named with kExclusivePrefix. With `release`, it first unlocks them and
  /// makes them stop listening, which also affects the worker's copies.
  void drop_exclusive(bool release);
  /// Returns -1 if the name is unknown.
  int find(std::string_view name) const;
  /// Writes the list that kSupervisorVariable describes.
  Result<void> write_list(int fd) const;
  /// Clears close-on-exec on every descriptor. Call in the child, between fork and exec.
  void make_inheritable() const;

 private:
  std::map<std::string, UniqueFd, std::less<>> kept_;
};

/// Runs the open file `executable` as a worker, with this process's arguments.
Result<pid_t> start_worker(int executable, const KeptDescriptors& kept, int socket);

/// Runs `executable` for up to 10 s to check that it can resume from `state`, the hot restart state.
bool accepts_state(int executable, int state);

/// The reason why the remaining threads of a killed or crashed process have not exited.
enum class ExitBlocker {
  mount,  ///< they wait only for FUSE replies, or for kernel locks that requests to the mount hold
  dump,   ///< the core dump is being written
  other,  ///< another or an unknown reason
  none,
};
/// Without `mountpoint`, a wait for a kernel lock counts as ExitBlocker::other.
ExitBlocker exit_blocker(pid_t process, const std::string& mountpoint = "");
/// Fails those of the dead process's own requests with EIO that leave no state behind, and returns their
/// number. All other requests remain for the next worker. `device` is /dev/fuse and must have no other
/// reader. `buffer` has kRequestSpace bytes.
unsigned fail_pending_requests(int device, pid_t process, std::vector<std::byte>& buffer);
/// Shuts down the TCP connections of a process that cannot exit yet, so that its peers reconnect at once.
/// Without CAP_SYS_PTRACE it may do nothing; the peers then miss the heartbeats and reconnect.
void close_connections(pid_t process);
/// The status that waitpid(2) will give for a process for which is_dying() holds.
int pending_exit_status(pid_t process);
inline constexpr std::size_t kRequestSpace = (1u << 20) + 4096;
/// True if the main thread has exited or has SIGKILL pending, or if the process is about to dump core.
bool is_dying(pid_t process);
/// Creates `data_dir`, and keeps other supervisors out of it until the returned descriptor is closed. The
/// worker's lock cannot do that, because it is free during a hot restart. Also aborts the FUSE connection of
/// a killed worker that has not exited, if /proc shows it. Errc::in_use: another supervisor runs.
Result<UniqueFd> reserve_data_directory(const std::string& data_dir);
/// Kills the other processes of this PID namespace, and aborts their FUSE connections. Call it only when the
/// namespace is ending. The kernel would kill the worker together with its watcher (connection_watch.h), and
/// a worker that waits for its own mount would then keep the container from ever exiting.
void kill_container();

/// Names the descriptors of the resources that two workers cannot have at once: the lock of the data
/// directory and the listening sockets. The supervisor can take these from a dead worker that cannot exit.
inline constexpr std::string_view kExclusivePrefix = "exclusive-";
/// The supervisor keeps a descriptor of this name for the worker that follows a failed upgrade.
inline constexpr const char* kFailedProgramName = "failed-program";
/// Stores `directory_lock` and this process's listening sockets under such names, except `inheritable`, which
/// the next worker takes over.
Result<void> keep_exclusive(DescriptorStore& descriptors, int directory_lock, int inheritable);

}  // namespace sluice::server
