#include "csi/container.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/stat.h>

#include <algorithm>
#include <csignal>

#include "base/bytes.h"
#include "base/os.h"
#include "base/subprocess.h"

namespace sluice::csi {
namespace {

constexpr int kMaxAncestors = 64;

struct Process {
  std::string name;  ///< begins with the PID and '-'
  pid_t parent = 0;
  std::ptrdiff_t depth = 0;  ///< of its PID namespace
};

// The kernel escapes line ends in the process's name, so a process cannot forge a field.
std::string field_of(const std::string& status, std::string_view name) {
  const std::string label = fmt::format("\n{}:\t", name);
  const std::size_t at = status.find(label);
  if (at == std::string::npos) return {};
  const std::size_t begin = at + label.size();
  return status.substr(begin, status.find('\n', begin) - begin);
}

/// Returns 0 or an errno. Unlike /proc/PID/stat, this file is readable while the process hangs in execve(2).
int read_status(pid_t pid, std::string& status) {
  const UniqueFd file(::open(fmt::format("/proc/{}/status", pid).c_str(), O_RDONLY | O_CLOEXEC));
  if (!file) return errno;
  Bytes piece(4096);
  for (std::size_t size = piece.size(); size == piece.size(); status += as_text(piece).substr(0, size))
    if (const int err = read_all(file.get(), status.size(), piece, size)) return err;
  return 0;
}

/// Errc::not_found: the process will never run again.
Result<Process> find_process(pid_t pid) {
  const Error ended = make_error(Errc::not_found, "the container is exiting");
  const UniqueFd handle = open_pidfd(pid);
  struct stat identity{};
  std::string status;
  const int err = !handle || ::fstat(handle.get(), &identity) != 0 ? errno : read_status(pid, status);
  if (err == ESRCH || err == ENOENT || err == EINVAL) return ended;  // EINVAL: a thread has the ID now
  if (err != 0) return errno_error("inspect the container", err);
  std::uint64_t pending = 0;
  for (const char* signals : {"SigPnd", "ShdPnd"})
    pending |= parse_integer<std::uint64_t>(field_of(status, signals), 16).value_or(0);
  // An exiting process gives up its memory before it closes its files or waits for its PID namespace.
  if ((pending >> (SIGKILL - 1) & 1) != 0 || field_of(status, "VmSize").empty()) return ended;
  std::string pids = field_of(status, "NSpid");
  std::ranges::replace(pids, '\t', '-');
  // Since Linux 6.9, the inode number of a pidfd tells apart two processes with the same PIDs.
  return Process{fmt::format("{}-{}", pids, identity.st_ino),
                 parse_integer<pid_t>(field_of(status, "PPid")).value_or(0), std::ranges::count(pids, '-')};
}

}  // namespace

Result<std::string> container_of(pid_t process) {
  TRY_ASSIGN(Process oldest, find_process(process));
  if (oldest.depth == 0)
    return make_error(Errc::invalid_argument,
                      "the container has no PID namespace; remove hostPID from the pod");
  for (int i = 0; i < kMaxAncestors; ++i) {
    TRY_ASSIGN(Process parent, find_process(oldest.parent));
    if (parent.depth != oldest.depth) return oldest.name;
    oldest = std::move(parent);
  }
  return make_error(Errc::too_large, "the process has too many ancestors; make it the container's command");
}

bool has_ended(const std::string& container) {
  const auto process =
      find_process(parse_integer<pid_t>(container.substr(0, container.find('-'))).value_or(0));
  return process.has_value() ? process->name != container : process.error().code == Errc::not_found;
}

}  // namespace sluice::csi
