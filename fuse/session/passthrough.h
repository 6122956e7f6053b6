// FUSE passthrough, which libfuse supports only from 3.17. It takes three steps: negotiating it in INIT,
// registering a backing file, and naming that file in the reply to OPEN (fuse/session/request.h).
#pragma once

#include <sys/uio.h>

#include <atomic>
#include <cstddef>
#include <cstdint>

#include "base/errors.h"

namespace sluice::fuse {

/// Watches the INIT exchange in the session's read and write hooks and adds the passthrough flags.
/// Thread-safe; only the first INIT counts.
class InitPatch {
 public:
  /// `stack_depth`: 1, or 2 when the backing directory is itself on a stacked file system (overlayfs); 0: the
  /// plain path, passthrough is not requested.
  explicit InitPatch(unsigned stack_depth) : stack_depth_(stack_depth) {}

  /// Inspects a raw request. Cheap for everything but INIT.
  void on_request(const void* message, std::size_t size);
  /// Patches the reply to INIT in place before it is written. Returns true only for that reply.
  bool on_reply(const iovec* parts, int count);
  /// True if the kernel supports passthrough. Valid after the INIT request.
  bool offered() const { return passthrough_offered_.load(std::memory_order_acquire); }
  /// True if the kernel supports FUSE_NOTIFY_RESEND. Valid after the INIT request.
  bool can_resend() const { return can_resend_.load(std::memory_order_acquire); }

 private:
  const unsigned stack_depth_;
  std::atomic<std::uint64_t> init_unique_{0};
  std::atomic<bool> seen_{false};
  std::atomic<bool> passthrough_offered_{false};
  std::atomic<bool> can_resend_{false};
};

/// Registers `backing_fd` with the connection `device_fd` and returns a positive id for the reply to OPEN.
/// Errc::unsupported: no CAP_SYS_ADMIN, or a file system that cannot be stacked on.
Result<int> open_backing_id(int device_fd, int backing_fd);
/// Releases an id. The kernel keeps the file for the opens that use it.
void close_backing_id(int device_fd, int backing_id);

/// Needed stack depth for files in `directory_fd`: 1, or 2 on overlayfs.
unsigned required_stack_depth(int directory_fd);

}  // namespace sluice::fuse
