// Starts workers, and diagnoses and unblocks a dead worker that cannot exit.
#pragma once

#include <sys/types.h>

#include <array>
#include <chrono>
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "base/errors.h"
#include "base/fd.h"

namespace sluice::server {

/// The supervisor's descriptor store. Not thread-safe. Does not allocate after construction.
class KeptDescriptors {
 public:
  KeptDescriptors() : slots_(kLimit) {}
  /// False if the store is full or the name is too long.
  bool keep(std::string_view name, UniqueFd fd);
  void drop(std::string_view name);
  /// Returns -1 if the name is unknown.
  int find(std::string_view name) const;
  /// Writes the list that kSupervisorVariable describes.
  Result<void> write_list(int fd) const;
  /// Clears close-on-exec on every descriptor. Call in the child, between fork and exec.
  void make_inheritable() const;

 private:
  static constexpr std::size_t kLimit = 32768;
  struct Slot {
    UniqueFd fd;
    std::array<char, 64> name{};
  };
  std::vector<Slot> slots_;
  std::size_t used_ = 0;  ///< slots from here on were never used
};

/// Runs the open file `executable` as a worker, with this process's arguments.
Result<pid_t> start_worker(int executable, const KeptDescriptors& kept, int socket);

/// Runs `executable` for up to 10 s to check that it can resume from `state` (Mount::hot_restart_state).
bool accepts_state(int executable, int state);

/// The reason why the remaining threads of a killed or crashed process have not exited.
enum class ExitBlocker {
  mount,  ///< they wait only for FUSE replies
  page,   ///< one waits for a cached page, which an unanswered client request may have locked
  dump,   ///< the core dump is being written
  other,  ///< another or an unknown reason
  none,
};
ExitBlocker exit_blocker(pid_t process);
/// Fails the dead process's own requests with EIO so that it can exit; other requests remain for the next
/// worker. `device` is /dev/fuse and must have no other reader. `buffer` has kRequestSpace bytes. With
/// `pages_too`, clients' READs and WRITEs fail with EINTR, which unlocks their pages; SQLite retries them.
void fail_pending_requests(int device, pid_t process, std::vector<std::byte>& buffer, bool pages_too = false);
/// How long a page may stay locked for other reasons, such as disk I/O.
inline constexpr auto kPageWait = std::chrono::milliseconds(200);
inline constexpr std::size_t kRequestSpace = (1u << 20) + 4096;
/// True if the main thread has exited or has SIGKILL pending, or if the process crashed and is blocked only
/// on the mount.
bool is_dying(pid_t process);

/// The name of fuse::Mount::open_abort_file in the descriptor store.
inline constexpr const char* kAbortName = "fuse-abort";

}  // namespace sluice::server
