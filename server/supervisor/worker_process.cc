#include "server/supervisor/worker_process.h"

#include <dirent.h>
#include <fcntl.h>
#include <fmt/format.h>
#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <charconv>
#include <csignal>
#include <cstdlib>
#include <cstring>

#include "base/log.h"
#include "base/subprocess.h"
#include "server/supervisor/descriptor_link.h"

namespace sluice::server {
namespace {

/// Reads a small /proc file without allocating.
struct ProcText {
  std::array<char, 4096> bytes{};
  std::string_view text;

  explicit ProcText(const char* path) {
    const UniqueFd fd(::open(path, O_RDONLY | O_CLOEXEC));
    const ssize_t n = fd ? ::read(fd.get(), bytes.data(), bytes.size()) : -1;
    if (n > 0) text = std::string_view(bytes.data(), static_cast<std::size_t>(n));
  }
};

// PF_DUMPCORE and PF_EXITING | PF_POSTCOREDUMP, from Linux include/linux/sched.h.
constexpr unsigned kDumpsCore = 0x200;
constexpr unsigned kExiting = 0x4 | 0x8;  // in exit(2), where it stays until the core is written

/// Fields 3 and 9 of /proc/…/stat.
struct ThreadStat {
  char state = '\0';  ///< 0: there is no such thread
  unsigned flags = 0;

  explicit ThreadStat(const char* path) {
    const ProcText stat(path);
    std::size_t at = stat.text.rfind(')');  // the name may contain anything
    if (at == std::string_view::npos || at + 2 >= stat.text.size()) return;
    state = stat.text[at + 2];
    for (int field = 2; field < 9 && at != std::string_view::npos; ++field) at = stat.text.find(' ', at + 1);
    if (at != std::string_view::npos)
      std::from_chars(stat.text.data() + at + 1, stat.text.data() + stat.text.size(), flags);
  }
  bool has_ended() const { return state == 'Z' || state == 'X' || state == '\0'; }
};

/// A numeric field of /proc/PID/status, or 0 if it is missing.
std::uint64_t status_field(const ProcText& status, std::string_view name, int base) {
  const std::size_t at = status.text.find(name);
  std::uint64_t value = 0;
  if (at != std::string_view::npos)
    std::from_chars(status.text.data() + at + name.size(), status.text.data() + status.text.size(), value,
                    base);
  return value;
}

std::vector<std::string> own_arguments() {
  std::vector<std::string> arguments;
  const UniqueFd fd(::open("/proc/self/cmdline", O_RDONLY | O_CLOEXEC));
  std::string text;
  std::array<char, 4096> buffer{};
  for (ssize_t n = 0; (n = ::read(fd.get(), buffer.data(), buffer.size())) > 0;)
    text.append(buffer.data(), static_cast<std::size_t>(n));
  for (std::size_t at = 0; at < text.size();) {
    const std::size_t end = std::min(text.find('\0', at), text.size());
    arguments.push_back(text.substr(at, end - at));
    at = end + 1;
  }
  return arguments;
}

}  // namespace

bool KeptDescriptors::keep(std::string_view name, UniqueFd fd) {
  drop(name);
  std::size_t at = 0;
  while (at < used_ && slots_[at].fd) ++at;
  if (at == slots_.size() || name.empty() || name.size() >= slots_[at].name.size()) return false;
  slots_[at].fd = std::move(fd);
  slots_[at].name.fill('\0');
  name.copy(slots_[at].name.data(), name.size());
  used_ = std::max(used_, at + 1);
  return true;
}

void KeptDescriptors::drop(std::string_view name) {
  for (std::size_t at = 0; at < used_; ++at)
    if (slots_[at].fd && name == slots_[at].name.data()) slots_[at].fd.reset();
}

int KeptDescriptors::find(std::string_view name) const {
  for (std::size_t at = 0; at < used_; ++at)
    if (slots_[at].fd && name == slots_[at].name.data()) return slots_[at].fd.get();
  return -1;
}

Result<void> KeptDescriptors::write_list(int fd) const {
  std::array<char, 96> line{};
  for (std::size_t at = 0; at < used_; ++at) {
    if (!slots_[at].fd) continue;
    const auto end =
        fmt::format_to_n(line.data(), line.size(), "{} {}\n", slots_[at].fd.get(), slots_[at].name.data());
    if (::write(fd, line.data(), end.size) != static_cast<ssize_t>(end.size))
      return errno_error("list the descriptors", errno);
  }
  return {};
}

void KeptDescriptors::make_inheritable() const {
  for (std::size_t at = 0; at < used_; ++at)
    if (slots_[at].fd) ::fcntl(slots_[at].fd.get(), F_SETFD, 0);
}

Result<pid_t> start_worker(int executable, const KeptDescriptors& kept, int socket) {
  const UniqueFd list(::memfd_create("sluice-descriptors", MFD_CLOEXEC));
  if (!list) return errno_error("list the descriptors", errno);
  TRY(kept.write_list(list.get()));
  std::vector<std::string> environment = environment_without({"NOTIFY_SOCKET=", "LISTEN_", "WATCHDOG_"});
  environment.push_back(fmt::format("{}={}:{}", kSupervisorVariable, socket, list.get()));
  return fork_exec(executable, own_arguments(), std::move(environment), [&] {
    sigset_t none;
    sigemptyset(&none);
    ::sigprocmask(SIG_SETMASK, &none, nullptr);
    ::signal(SIGPIPE, SIG_DFL);
    kept.make_inheritable();
    for (const int fd : {socket, list.get()}) ::fcntl(fd, F_SETFD, 0);
  });
}

bool accepts_state(int executable, int state) {
  constexpr int kLimit_ms = 10'000;
  const auto pid = fork_exec(executable, {"sluice", "internal-hot-restart-check"}, environment_without({}),
                             [state] { ::dup2(state, STDIN_FILENO); });
  if (pid.has_error()) return false;
  if (!wait_readable(open_pidfd(*pid).get(), kLimit_ms)) ::kill(*pid, SIGKILL);
  const auto code = reap_process(*pid);
  return code.has_value() && *code == 0;
}

bool is_dying(pid_t process) {
  std::array<char, 64> path{};
  *fmt::format_to_n(path.data(), path.size() - 1, "/proc/{}/stat", process).out = '\0';
  const ThreadStat stat(path.data());
  if (stat.has_ended()) return true;
  if (stat.state != 'D' && stat.state != 'I') return false;
  *fmt::format_to_n(path.data(), path.size() - 1, "/proc/{}/status", process).out = '\0';
  const ProcText status(path.data());
  if ((status_field(status, "SigPnd:\t", 16) >> (SIGKILL - 1) & 1) != 0) return true;
  return status_field(status, "CoreDumping:\t", 10) != 0 && exit_blocker(process) == ExitBlocker::mount;
}

// A killed thread keeps waiting for its FUSE reply (Linux Documentation/filesystems/fuse.rst). After a crash
// it also blocks the other threads: the core dump starts only when all others are in exit(2), where they stay
// until it is written. Neither the dumping thread nor the exiting threads execute requests.
ExitBlocker exit_blocker(pid_t process) {
  std::array<char, 96> path{};
  *fmt::format_to_n(path.data(), path.size() - 1, "/proc/{}/task", process).out = '\0';
  const DirPtr tasks(::opendir(path.data()));
  if (!tasks) return ExitBlocker::none;
  bool waits = false;
  bool waits_for_page = false;
  bool dumps = false;
  bool leaves = false;
  while (const dirent* entry = ::readdir(tasks.get())) {
    if (entry->d_name[0] == '.') continue;
    *fmt::format_to_n(path.data(), path.size() - 1, "/proc/{}/task/{}/stat", process, entry->d_name).out =
        '\0';
    const ThreadStat stat(path.data());
    if (stat.has_ended()) continue;
    *fmt::format_to_n(path.data(), path.size() - 1, "/proc/{}/task/{}/wchan", process, entry->d_name).out =
        '\0';
    const ProcText where(path.data());
    // A thread in fuse_* is blocked on the connection without a request of its own.
    const bool mount =
        stat.state == 'D' && (where.text == "request_wait_answer" || where.text.starts_with("fuse_") ||
                              where.text.starts_with("__fuse_"));
    // A cache invalidation waits for locked pages.
    const bool page = stat.state == 'D' && (where.text.find("folio_lock") != std::string_view::npos ||
                                            where.text.starts_with("folio_wait_bit"));
    if (page)
      waits_for_page = true;
    else if (mount)
      waits = true;
    else if ((stat.flags & kDumpsCore) != 0)
      dumps = true;
    else if ((stat.flags & kExiting) != 0)
      leaves = true;
    else
      return ExitBlocker::other;
  }
  if (leaves && !dumps) return ExitBlocker::other;
  if (waits_for_page) return ExitBlocker::page;
  if (waits) return ExitBlocker::mount;
  return dumps ? ExitBlocker::dump : ExitBlocker::none;
}

// FUSE_NOTIFY_RESEND requeues the requests that the dead process had read. The next worker sends it again to
// receive the requests that are skipped here.
void fail_pending_requests(int device, pid_t process, std::vector<std::byte>& buffer, bool pages_too) {
  struct In {
    std::uint32_t length, opcode;
    std::uint64_t unique, node;
    std::uint32_t uid, gid, thread, padding;
  };
  struct Out {
    std::uint32_t length;
    std::int32_t error;
    std::uint64_t unique;
  };
  constexpr std::int32_t kResend = 7;
  constexpr std::uint32_t kRead = 15;
  constexpr std::uint32_t kWrite = 16;
  constexpr int kLimit = 10'000;
  const Out resend{sizeof(Out), kResend, 0};
  if (::write(device, &resend, sizeof resend) != static_cast<ssize_t>(sizeof resend)) return;
  const int flags = ::fcntl(device, F_GETFL);
  ::fcntl(device, F_SETFL, flags | O_NONBLOCK);
  for (int i = 0; i < kLimit; ++i) {
    const ssize_t n = ::read(device, buffer.data(), buffer.size());
    if (n < static_cast<ssize_t>(sizeof(In))) break;
    In in{};
    std::memcpy(&in, buffer.data(), sizeof in);
    std::array<char, 96> path{};
    *fmt::format_to_n(path.data(), path.size() - 1, "/proc/{}/task/{}", process, in.thread).out = '\0';
    const bool own = ::access(path.data(), F_OK) == 0;
    const bool locks_page = pages_too && (in.opcode == kRead || in.opcode == kWrite);
    if (!own && !locks_page) continue;
    const Out out{sizeof(Out), own ? -EIO : -EINTR, in.unique};
    if (::write(device, &out, sizeof out) < 0 && errno != ENOENT)
      LOG_WARN("cannot reply to a pending FUSE request (errno {})", errno);
  }
  ::fcntl(device, F_SETFL, flags);
}

}  // namespace sluice::server
