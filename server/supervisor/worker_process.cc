#include "server/supervisor/worker_process.h"

#include <dirent.h>
#include <fcntl.h>
#include <fmt/format.h>
#include <netinet/in.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/vfs.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <csignal>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <fstream>
#include <sstream>
#include <thread>

#include "base/bytes.h"
#include "base/clock.h"
#include "base/log.h"
#include "base/os.h"
#include "base/subprocess.h"
#include "server/supervisor/descriptor_link.h"

namespace sluice::server {
namespace {

/// Returns the start of a /proc file, or nothing if it cannot be read.
std::string read_proc(const std::string& path) {
  std::array<char, 4096> bytes{};
  const UniqueFd fd(::open(path.c_str(), O_RDONLY | O_CLOEXEC));
  const ssize_t n = fd ? ::read(fd.get(), bytes.data(), bytes.size()) : -1;
  return {bytes.data(), static_cast<std::size_t>(std::max<ssize_t>(n, 0))};
}

/// The numbers of the threads or descriptors in a directory of /proc.
std::vector<int> list_proc(const std::string& path) {
  std::vector<int> numbers;
  const DirPtr directory(::opendir(path.c_str()));
  while (const dirent* entry = directory ? ::readdir(directory.get()) : nullptr)
    if (const auto number = parse_integer<int>(entry->d_name)) numbers.push_back(*number);
  return numbers;
}

// PF_DUMPCORE and PF_EXITING | PF_POSTCOREDUMP, from Linux include/linux/sched.h.
constexpr unsigned kDumpsCore = 0x200;
constexpr unsigned kExiting = 0x4 | 0x8;  // in exit(2), where it stays until the core is written

/// Fields 3, 9 and 52 of /proc/…/stat.
struct ThreadStat {
  char state = '\0';  ///< 0: there is no such thread
  unsigned flags = 0;
  int exit_status = 0;

  explicit ThreadStat(const std::string& directory) {
    const std::string stat = read_proc(directory + "/stat");
    std::istringstream fields(stat.substr(stat.rfind(')') + 1));  // the name may contain anything
    std::string field;
    for (int number = 3; fields >> field; ++number) {
      if (number == 3) state = field[0];
      if (number == 9) flags = parse_integer<unsigned>(field).value_or(0);
      if (number == 52) exit_status = parse_integer<int>(field).value_or(0);
    }
  }
  bool has_ended() const { return state == 'Z' || state == 'X' || state == '\0'; }
};

/// A numeric field of /proc/PID/status, or 0 if it is missing.
std::uint64_t status_field(pid_t process, std::string_view name, int base) {
  const std::string status = read_proc(fmt::format("/proc/{}/status", process));
  const std::size_t at = status.find(name);
  return at == std::string::npos ? 0 : std::strtoull(status.c_str() + at + name.size(), nullptr, base);
}

// A thread that waits for a kernel lock may be using the mount or a backing file. In the second case it can
// still change data, so only the descriptor in its system call is proof. AT_STATX_DONT_SYNC sends no request.
bool waits_for_mount(const std::string& thread, const std::string& mountpoint) {
  const std::string where = read_proc(thread + "/wchan");
  if (where == "request_wait_answer" || where.starts_with("fuse_") || where.starts_with("__fuse_"))
    return true;
  long call = -1;
  unsigned fd = 0;
  if (std::sscanf(read_proc(thread + "/syscall").c_str(), "%ld %x", &call, &fd) != 2 || call < 0)
    return false;
  const auto stat = [](const std::string& path, struct statx& out) {
    return ::statx(AT_FDCWD, path.c_str(), AT_STATX_DONT_SYNC, STATX_TYPE, &out) == 0;
  };
  struct statx file{};
  struct statx root{};
  if (!stat(fmt::format("{}/fd/{}", thread, fd), file) || !stat(mountpoint, root)) return false;
  // An invalidation is a write to /dev/fuse. It waits for locked pages and directories.
  if (S_ISCHR(file.stx_mode)) return file.stx_rdev_major == 10 && file.stx_rdev_minor == 229;
  return (root.stx_attributes & STATX_ATTR_MOUNT_ROOT) != 0 && file.stx_dev_major == root.stx_dev_major &&
         file.stx_dev_minor == root.stx_dev_minor;
}

/// The path in /proc of a fusectl abort file that `process` has open, or an empty string. Searches all
/// threads, because an exited main thread has no descriptors.
std::string find_abort_file(pid_t process) {
  constexpr int kFusectlMagic = 0x65735543;  // Linux fs/fuse/control.c
  for (const int id : list_proc(fmt::format("/proc/{}/task", process))) {
    const std::string directory = fmt::format("/proc/{}/task/{}/fd", process, id);
    for (const int fd : list_proc(directory)) {
      std::string path = fmt::format("{}/{}", directory, fd);
      std::error_code ignored;
      struct statfs type{};
      struct statx file{};
      // The name and the mode come first, because statfs(2) of a file in the mount would wait for a worker.
      if (std::filesystem::read_symlink(path, ignored).filename() == "abort" &&
          ::statx(AT_FDCWD, path.c_str(), AT_STATX_DONT_SYNC, STATX_MODE, &file) == 0 &&
          file.stx_mode == (S_IFREG | S_IWUSR) && ::statfs(path.c_str(), &type) == 0 &&
          type.f_type == kFusectlMagic)
        return path;
    }
  }
  return {};
}

/// The PID at the start of a data directory's lock file, or 0.
pid_t last_worker(int data_directory) {
  UniqueFd lock;
  std::array<char, 16> text{};
  if (confined::open_regular({data_directory, "lock"}, O_RDONLY, 0, lock) != 0 ||
      ::read(lock.get(), text.data(), text.size() - 1) <= 0)
    return 0;
  return static_cast<pid_t>(std::strtol(text.data(), nullptr, 10));
}

int socket_option(int fd, int name) {
  int value = 0;
  socklen_t size = sizeof value;
  return ::getsockopt(fd, SOL_SOCKET, name, &value, &size) == 0 ? value : 0;
}

std::vector<std::string> own_arguments() {
  std::vector<std::string> arguments;
  std::ifstream line("/proc/self/cmdline");
  for (std::string word; std::getline(line, word, '\0');) arguments.push_back(word);
  return arguments;
}

}  // namespace

void KeptDescriptors::drop_exclusive(bool release) {
  for (auto it = kept_.lower_bound(kExclusivePrefix);
       it != kept_.end() && it->first.starts_with(kExclusivePrefix);) {
    struct flock everything{};
    everything.l_type = F_UNLCK;
    const int fd = it->second.get();
    if (release && ::shutdown(fd, SHUT_RDWR) != 0) ::fcntl(fd, F_OFD_SETLK, &everything);
    it = kept_.erase(it);
  }
}

int KeptDescriptors::find(std::string_view name) const {
  const auto it = kept_.find(name);
  return it != kept_.end() ? it->second.get() : -1;
}

Result<void> KeptDescriptors::write_list(int fd) const {
  std::string list;
  for (const auto& [name, kept] : kept_) list += fmt::format("{} {}\n", kept.get(), name);
  return write_full(fd, 0, as_bytes(list), "the list of descriptors");
}

void KeptDescriptors::make_inheritable() const {
  for (const auto& [name, kept] : kept_) ::fcntl(kept.get(), F_SETFD, 0);
}

Result<void> keep_exclusive(DescriptorStore& descriptors, int directory_lock, int inheritable) {
  for (const int fd : list_proc("/proc/self/fd")) {
    if (fd == directory_lock || (fd != inheritable && socket_option(fd, SO_ACCEPTCONN) != 0))
      TRY(descriptors.keep(fmt::format("{}{}", kExclusivePrefix, fd), fd));
  }
  return {};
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
  const ThreadStat stat(fmt::format("/proc/{}", process));
  if (stat.has_ended()) return true;
  if (stat.state != 'D' && stat.state != 'I') return false;
  if ((status_field(process, "SigPnd:", 16) >> (SIGKILL - 1) & 1) != 0) return true;
  return status_field(process, "CoreDumping:", 10) != 0;
}

Result<UniqueFd> reserve_data_directory(const std::string& data_dir) {
  constexpr auto kExitWait = std::chrono::seconds(1);  // for a supervisor that has just been killed
  TRY(real_file_system().make_directories(data_dir));
  UniqueFd directory(::open(data_dir.c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC));
  if (!directory) return errno_error("open " + data_dir, errno);
  for (const MonotonicTime deadline = deadline_in(kExitWait);
       ::flock(directory.get(), LOCK_EX | LOCK_NB) != 0;) {
    if (errno != EWOULDBLOCK) return directory;  // the file system cannot lock a directory
    if (monotonic_now() >= deadline)
      return make_error(
          Errc::in_use,
          fmt::format("data directory {} is in use by process {}; stop it, or use another --data directory",
                      data_dir, last_worker(directory.get())));
    std::this_thread::sleep_for(std::chrono::milliseconds(10));
  }
  if (const pid_t worker = last_worker(directory.get()); is_dying(worker)) {
    const UniqueFd file(::open(find_abort_file(worker).c_str(), O_WRONLY | O_CLOEXEC));
    if (file && ::write(file.get(), "1", 1) == 1)
      LOG_WARN("process {} was killed but had not exited: aborted its FUSE connection", worker);
  }
  return directory;
}

void kill_container() {
  std::error_code ignored;
  // A /proc of another PID namespace would show the connections of other nodes.
  if (std::filesystem::read_symlink("/proc/self", ignored) != std::to_string(::getpid())) return;
  std::vector<UniqueFd> abort_files;
  for (const int process : list_proc("/proc"))
    if (UniqueFd file{::open(find_abort_file(process).c_str(), O_WRONLY | O_CLOEXEC)})
      abort_files.push_back(std::move(file));
  ::kill(-1, SIGKILL);  // first, so that the worker does not take the abort for a reason to stop gracefully
  for (const UniqueFd& file : abort_files)
    if (::write(file.get(), "1", 1) != 1) continue;  // that connection has ended
}

int pending_exit_status(pid_t process) {
  // During a core dump, the kernel has not recorded the signal yet.
  if (status_field(process, "CoreDumping:", 10) != 0) return SIGABRT;
  const int status = ThreadStat(fmt::format("/proc/{}", process)).exit_status;
  return status != 0 ? status : SIGKILL;
}

// A killed thread keeps waiting for its FUSE reply (Linux Documentation/filesystems/fuse.rst). After a crash
// it also blocks the other threads: the core dump starts only when all others are in exit(2), where they stay
// until it is written. Neither the dumping thread nor the exiting threads execute requests.
ExitBlocker exit_blocker(pid_t process, const std::string& mountpoint) {
  bool waits = false;
  bool dumps = false;
  bool leaves = false;
  for (const int id : list_proc(fmt::format("/proc/{}/task", process))) {
    const std::string thread = fmt::format("/proc/{}/task/{}", process, id);
    const ThreadStat stat(thread);
    if (stat.has_ended()) continue;
    if (stat.state == 'D' && waits_for_mount(thread, mountpoint))
      waits = true;
    else if ((stat.flags & kDumpsCore) != 0)
      dumps = true;
    else if ((stat.flags & kExiting) != 0)
      leaves = true;
    else
      return ExitBlocker::other;
  }
  if (leaves && !dumps) return ExitBlocker::other;
  if (waits) return ExitBlocker::mount;
  return dumps ? ExitBlocker::dump : ExitBlocker::none;
}

void close_connections(pid_t process) {
  constexpr unsigned kThread = O_EXCL;  // PIDFD_THREAD; the main thread has normally lost its descriptors
  for (const int id : list_proc(fmt::format("/proc/{}/task", process))) {
    const UniqueFd thread(static_cast<int>(::syscall(SYS_pidfd_open, id, kThread)));
    const std::string directory = fmt::format("/proc/{}/task/{}/fd", process, id);
    for (const int fd : list_proc(directory)) {
      // Only sockets: closing a copy of a file in the mount would wait for a worker.
      std::error_code ignored;
      if (!std::filesystem::read_symlink(fmt::format("{}/{}", directory, fd), ignored)
               .string()
               .starts_with("socket:"))
        continue;
      const UniqueFd copy(static_cast<int>(::syscall(SYS_pidfd_getfd, thread.get(), fd, 0)));
      if (fd > STDERR_FILENO && socket_option(copy.get(), SO_PROTOCOL) == IPPROTO_TCP &&
          socket_option(copy.get(), SO_ACCEPTCONN) == 0)
        ::shutdown(copy.get(), SHUT_RDWR);
    }
  }
}

// FUSE_NOTIFY_RESEND requeues the requests that the dead process had read. The next worker sends it again to
// receive the requests that are skipped here.
unsigned fail_pending_requests(int device, pid_t process, std::vector<std::byte>& buffer) {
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
  // The dead process may have executed these in part, or has to give something up. Only a worker can finish
  // them: MKDIR, UNLINK, RMDIR, RENAME, OPEN, RELEASE, CREATE and RENAME2.
  constexpr std::array<std::uint32_t, 8> kStateful{9, 10, 11, 12, 14, 18, 35, 45};
  constexpr int kLimit = 10'000;
  const Out resend{sizeof(Out), kResend, 0};
  if (::write(device, &resend, sizeof resend) != static_cast<ssize_t>(sizeof resend)) return 0;
  unsigned failed = 0;
  const int flags = ::fcntl(device, F_GETFL);
  ::fcntl(device, F_SETFL, flags | O_NONBLOCK);
  for (int i = 0; i < kLimit; ++i) {
    const ssize_t n = ::read(device, buffer.data(), buffer.size());
    if (n < static_cast<ssize_t>(sizeof(In))) break;
    In in{};
    std::memcpy(&in, buffer.data(), sizeof in);
    const bool own = ::access(fmt::format("/proc/{}/task/{}", process, in.thread).c_str(), F_OK) == 0;
    if (!own || std::ranges::count(kStateful, in.opcode) != 0) continue;
    ++failed;
    const Out out{sizeof(Out), -EIO, in.unique};
    if (::write(device, &out, sizeof out) < 0 && errno != ENOENT)
      LOG_WARN("cannot reply to a pending FUSE request (errno {})", errno);
  }
  ::fcntl(device, F_SETFL, flags);
  return failed;
}

}  // namespace sluice::server
