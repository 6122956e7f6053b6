// A library for LD_PRELOAD that kills a worker just before its Nth step. A step is a system call that changes
// a file, takes a lock, or sends something to the kernel or a peer.
//
// SLUICE_STEP_COUNTER names a file with one 64-bit integer. Each step decrements it if it is positive, and
// the step that reaches zero is not executed. If it is negative, each rename in the data directory takes that
// many milliseconds. These variables are optional:
//
//   SLUICE_STEP_WITHOUT_SUPERVISOR   set it for a node without hot restart
//   SLUICE_STEP_SUSPENDS_SUPERVISOR  no next worker starts until the test sends SIGCONT to the supervisor
//   SLUICE_STEP_UNLESS_EXISTS        a path; no step counts while it exists
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/magic.h>
#include <sys/mman.h>
#include <sys/vfs.h>
#include <unistd.h>

#include <atomic>
#include <csignal>
#include <cstdint>
#include <cstdlib>

namespace {

std::atomic<std::int64_t>* map_counter() {
  const char* const path = std::getenv("SLUICE_STEP_COUNTER");
  const bool is_worker =
      std::getenv("SLUICE_SUPERVISOR") != nullptr || std::getenv("SLUICE_STEP_WITHOUT_SUPERVISOR") != nullptr;
  if (path == nullptr || !is_worker) return nullptr;
  const int fd = ::open(path, O_RDWR | O_CLOEXEC);
  void* const memory = ::mmap(nullptr, sizeof(std::int64_t), PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
  if (memory == MAP_FAILED) std::abort();
  ::close(fd);
  return static_cast<std::atomic<std::int64_t>*>(memory);
}

std::atomic<std::int64_t>* const counter = map_counter();

void step() {
  if (counter == nullptr || counter->load() <= 0) return;
  const char* const path = std::getenv("SLUICE_STEP_UNLESS_EXISTS");
  if (path != nullptr && ::access(path, F_OK) == 0) return;
  if (counter->fetch_sub(1) != 1) return;
  if (std::getenv("SLUICE_STEP_SUSPENDS_SUPERVISOR") != nullptr) ::kill(::getppid(), SIGSTOP);
  ::kill(::getpid(), SIGKILL);
  for (;;) ::pause();
}

bool delay_rename(long directory) {
  struct statfs where{};
  if (counter != nullptr && counter->load() < 0 && ::fstatfs(static_cast<int>(directory), &where) == 0 &&
      where.f_type != FUSE_SUPER_MAGIC)
    ::usleep(static_cast<useconds_t>(-counter->load() * 1000));
  return true;
}

}  // namespace

// All of these take at most six integers or pointers.
#define COUNT_IF(name, condition)                                                                    \
  extern "C" long counted_##name(long a, long b, long c, long d, long e, long f) __asm__(#name);     \
  long counted_##name(long a, long b, long c, long d, long e, long f) {                              \
    static const auto next = reinterpret_cast<decltype(&counted_##name)>(::dlsym(RTLD_NEXT, #name)); \
    if (condition) step();                                                                           \
    return next(a, b, c, d, e, f);                                                                   \
  }

COUNT_IF(pwrite, true)
COUNT_IF(pwrite64, true)
COUNT_IF(writev, true)
COUNT_IF(send, true)
COUNT_IF(sendmsg, true)
COUNT_IF(fsync, true)
COUNT_IF(fdatasync, true)
COUNT_IF(ftruncate, true)
COUNT_IF(fchown, true)
COUNT_IF(fchownat, true)
COUNT_IF(fsetxattr, true)
COUNT_IF(fremovexattr, true)
COUNT_IF(mkdirat, true)
COUNT_IF(renameat, delay_rename(a))
COUNT_IF(renameat2, delay_rename(a))
COUNT_IF(unlinkat, true)
COUNT_IF(fcntl, static_cast<int>(b) == F_OFD_SETLK)
