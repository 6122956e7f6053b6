#include "storage/mount_access.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>

#include <cerrno>
#include <chrono>
#include <cstdlib>
#include <fstream>
#include <limits>
#include <set>
#include <sstream>

#include "base/confined.h"
#include "base/mutex.h"
#include "storage/sqlite/wal_index.h"

namespace sluice::storage {
namespace {

// Poll, because F_OFD_SETLKW has no timeout and the kernel does not announce an unlock.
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
