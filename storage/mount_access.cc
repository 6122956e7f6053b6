#include "storage/mount_access.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <unistd.h>

#include <cerrno>
#include <chrono>
#include <csignal>
#include <cstdlib>
#include <ctime>
#include <fstream>
#include <limits>
#include <set>
#include <sstream>

#include "base/clock.h"
#include "base/confined.h"
#include "base/mutex.h"
#include "storage/sqlite/wal_index.h"

namespace sluice::storage {
namespace {

constexpr auto kRetry = std::chrono::milliseconds(1);

struct flock make_lock(short type, std::uint64_t start, std::uint64_t length) {
  struct flock lock{};
  lock.l_type = type;
  lock.l_whence = SEEK_SET;
  lock.l_start = static_cast<off_t>(start);
  lock.l_len = static_cast<off_t>(length);
  return lock;  // l_pid must be 0 for OFD locks
}

std::string range_text(std::uint64_t start, std::uint64_t length) {
  return fmt::format("bytes {}+{}", start, length);
}

}  // namespace

Result<void> ofd_lock(int fd, short type, std::uint64_t start, std::uint64_t length) {
  struct flock lock = make_lock(type, start, length);
  if (::fcntl(fd, F_OFD_SETLK, &lock) == 0) return boost::system::in_place_value;
  if (errno == EAGAIN || errno == EACCES)
    return Error{Errc::busy, range_text(start, length) + " are locked by another process", errno};
  return errno_error("lock " + range_text(start, length), errno);
}

Result<void> ofd_lock_wait(int fd, short type, std::uint64_t start, std::uint64_t length, int deadline_ms) {
  const auto deadline = std::chrono::steady_clock::now() + std::chrono::milliseconds(deadline_ms);
  Mutex mutex{"ofd_lock_wait"};
  CondVar never;  // never notified; used as a timed sleep
  MutexLock hold(mutex);
  for (;;) {
    auto locked = ofd_lock(fd, type, start, length);
    if (locked || locked.error().code != Errc::busy) return locked;
    const auto now = std::chrono::steady_clock::now();
    if (now >= deadline) return locked;
    never.wait_until(mutex, std::min(deadline, now + kRetry));
  }
}

// Only a signal ends the kernel's wait. The timer repeats, because its first signal may precede that wait.
Result<void> ofd_lock_at_release(int fd, short type, std::uint64_t start, std::uint64_t length, int wait_ms) {
  constexpr long kRepeatNs = 10'000'000;
  const MonotonicTime deadline = deadline_in(std::chrono::milliseconds(wait_ms));
  struct sigaction interrupt{};
  interrupt.sa_handler = [](int) {};
  sigevent event{};
  event.sigev_notify = SIGEV_THREAD_ID;
  event.sigev_signo = SIGRTMIN;
  event._sigev_un._tid = ::gettid();
  timer_t timer{};
  if (::sigaction(SIGRTMIN, &interrupt, nullptr) != 0 || ::timer_create(CLOCK_MONOTONIC, &event, &timer) != 0)
    return errno_error("create a timer", errno);
  sigset_t only{};
  sigset_t former{};
  ::sigemptyset(&only);
  ::sigaddset(&only, SIGRTMIN);
  ::pthread_sigmask(SIG_UNBLOCK, &only, &former);
  const itimerspec times{{0, kRepeatNs}, {wait_ms / 1000, wait_ms % 1000 * 1'000'000L + 1}};
  struct flock lock = make_lock(type, start, length);
  if (::timer_settime(timer, 0, &times, nullptr) == 0)
    while (::fcntl(fd, F_OFD_SETLKW, &lock) != 0 && errno == EINTR && monotonic_now() < deadline) continue;
  ::timer_delete(timer);
  ::pthread_sigmask(SIG_SETMASK, &former, nullptr);
  return ofd_lock(fd, type, start, length);
}

Result<bool> ofd_is_locked(int fd, std::uint64_t start, std::uint64_t length) {
  struct flock lock = make_lock(F_WRLCK, start, length);
  if (::fcntl(fd, F_OFD_GETLK, &lock) != 0)
    return errno_error("test lock on " + range_text(start, length), errno);
  return lock.l_type != F_UNLCK;
}

static bool has_write_lock(const std::string& path, std::uint64_t byte) {
  UniqueFd file;
  struct flock lock = make_lock(F_RDLCK, byte, 1);
  return confined::open_regular(confined::absolute(path), O_RDONLY, 0, file) == 0 &&
         ::fcntl(file.get(), F_OFD_GETLK, &lock) == 0 && lock.l_type != F_UNLCK;
}

bool has_pending_lock(const std::string& path) {
  return has_write_lock(path, sqlite::kPendingByte);
}

bool has_reserved_lock(const std::string& path) {
  return has_write_lock(path, sqlite::kReservedByte);
}

bool has_wal_write_lock(const std::string& path) {
  return has_write_lock(path + "-shm", static_cast<std::uint64_t>(sqlite::ShmLock::write));
}

std::string lock_holders(int fd, std::uint64_t start, std::uint64_t length) {
  struct stat st{};
  if (::fstat(fd, &st) != 0) return {};
  const std::uint64_t last = length == 0 ? std::numeric_limits<std::uint64_t>::max() : start + length - 1;
  std::set<long> pids;
  std::ifstream in("/proc/locks");
  const std::string wanted = fmt::format("{:02x}:{:02x}:{}", major(st.st_dev), minor(st.st_dev), st.st_ino);
  // "1: POSIX  ADVISORY  WRITE 1234 00:2a:99 120 127". "EOF" as the last field means no end.
  for (std::string line; std::getline(in, line);) {
    if (line.find("->") != std::string::npos) continue;  // a waiter, not a holder
    std::istringstream fields(line);
    std::string index, family, advice, type, file, end;
    long pid = 0;
    std::uint64_t first = 0;
    if (!(fields >> index >> family >> advice >> type >> pid >> file >> first >> end)) continue;
    const bool overlaps = first <= last && (end == "EOF" || start <= std::strtoull(end.c_str(), nullptr, 10));
    // An OFD lock belongs to no process: its pid is -1.
    if (file == wanted && pid > 0 && overlaps) pids.insert(pid);
  }
  std::string text;
  for (const long pid : pids) text += (text.empty() ? "" : ", ") + std::to_string(pid);
  return text;
}

}  // namespace sluice::storage
