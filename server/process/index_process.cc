#include "server/process/index_process.h"

#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <array>
#include <cerrno>
#include <csignal>

#include "base/log.h"
#include "base/subprocess.h"
#include "storage/wal/wal_index_process.h"

namespace sluice::server {
namespace {

constexpr int kSocket = 3;                             // descriptor number in the child
constexpr const char* kProcessName = "index-process";  // its pidfd, in the descriptor store
constexpr int kEndDeadline_ms = 5'000;

/// Must precede the first request: the process may write only if the next worker can wait for its exit.
Result<void> keep_process(DescriptorStore& descriptors, pid_t pid) {
  const UniqueFd process = open_pidfd(pid);
  if (!process) return errno_error("pidfd_open", errno);
  return descriptors.keep(kProcessName, process.get());
}

}  // namespace

Result<storage::HelperProcess> start_index_process(DescriptorStore* descriptors) {
  std::array<int, 2> ends{};
  if (::socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, ends.data()) != 0)
    return errno_error("socketpair", errno);
  storage::HelperProcess process;
  process.socket = UniqueFd(ends[0]);
  const UniqueFd theirs(ends[1]);
  SpawnOptions options;
  options.argv = {"internal-wal-index"};
  options.subcommand = true;
  options.signals = ChildSignals::blocked;  // signals from the terminal or systemd are meant for the node
  options.descriptors[kSocket] = theirs.get();
  TRY_ASSIGN(process.pid, spawn_process(std::move(options)));
  if (descriptors != nullptr) TRY(keep_process(*descriptors, process.pid));
  return process;
}

Result<void> await_end_of_index_process(DescriptorStore& descriptors) {
  const UniqueFd process = descriptors.take(kProcessName);
  if (!process || wait_readable(process.get(), kEndDeadline_ms)) return {};
  LOG_WARN("the previous worker's wal-index process has not exited; killing it");
  (void)::syscall(SYS_pidfd_send_signal, process.get(), SIGKILL, nullptr, 0);
  if (wait_readable(process.get(), kEndDeadline_ms)) return {};
  return make_error(Errc::deadline, "the previous worker's wal-index process did not exit after SIGKILL");
}

int run_index_process() {
  return storage::serve_wal_index_process(kSocket);
}

}  // namespace sluice::server
