// Keeps the capture tail blocked while allow_wakeups(false) is in effect (trace.h).
#include <poll.h>
#include <signal.h>
#include <sys/eventfd.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <atomic>

#include "tests/fault/powerloss/trace.h"

namespace sluice::powerloss {
namespace {

std::atomic<bool> wakeups{true};

}  // namespace

void allow_wakeups(bool allow) {
  wakeups = allow;
}

}  // namespace sluice::powerloss

namespace pl = sluice::powerloss;

extern "C" {

// Also suppresses the tail's timeouts while wakeups are disabled.
int ppoll(struct pollfd* fds, nfds_t n, const struct timespec* timeout, const sigset_t* mask) {
  struct timespec left{};  // the kernel writes to it
  if (timeout != nullptr) left = *timeout;
  const bool forever = timeout == nullptr || !pl::wakeups;
  return static_cast<int>(::syscall(SYS_ppoll, fds, n, forever ? nullptr : &left, mask, std::size_t{8}));
}

int eventfd_write(int fd, eventfd_t value) {
  if (!pl::wakeups) return 0;
  return ::syscall(SYS_write, fd, &value, sizeof value) == sizeof value ? 0 : -1;
}

}  // extern "C"
