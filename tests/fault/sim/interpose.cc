// Replaces the C library's threads, locks, waits and clocks with the scheduler's. File calls are replaced in
// tests/fault/powerloss/interpose.cc, and socket calls in network.cc.
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <pthread.h>
#include <sched.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/timerfd.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <cstdarg>
#include <cstring>
#include <ctime>
#include <random>

#include "tests/fault/sim/scheduler.h"

namespace sluice::sim {
namespace {

// Separates monotonic times (below) from wall-clock times (above), because a deadline does not name its
// clock.
constexpr Time kBetween = std::chrono::seconds(1'000'000'000);

Scheduler& scheduler() {
  return Scheduler::instance();
}

template <class Function>
Function next(const char* name) {
  return reinterpret_cast<Function>(::dlsym(RTLD_NEXT, name));
}

Time time_of(const timespec& ts) {
  return std::chrono::seconds(ts.tv_sec) + Time(ts.tv_nsec);
}

timespec timespec_of(Time time) {
  const auto seconds = std::chrono::duration_cast<std::chrono::seconds>(time);
  return {seconds.count(), (time - seconds).count()};
}

/// True time of a moment on one of the machine's clocks.
Time deadline_of(const timespec& ts) {
  const Time time = time_of(ts);
  const Machine& machine = scheduler().machine();
  return machine.when(time < kBetween ? time : time - (machine.wall(Time(0)) - machine.monotonic(Time(0))));
}

Time after(Time duration) {
  const Machine& machine = scheduler().machine();
  return machine.when(machine.monotonic(scheduler().now()) + duration);
}

void lock(pthread_mutex_t* mutex) {
  while (::pthread_mutex_trylock(mutex) == EBUSY) scheduler().wait_for_lock(mutex);
}

int wait_for_condition(pthread_cond_t* condition, pthread_mutex_t* mutex, Time until) {
  ::pthread_mutex_unlock(mutex);
  const bool woken = scheduler().wait(condition, until);
  lock(mutex);
  return woken ? 0 : ETIMEDOUT;
}

void* run(void* argument) {
  auto* const thread = static_cast<Scheduler::Thread*>(argument);
  scheduler().enter(thread);
  void* const result = thread->body(thread->argument);
  scheduler().leave();
  return result;
}

/// Futexes: std::future, std::atomic::wait, the guards of static variables.
long wait_on_futex(const int* word, int operation, int expected, const timespec* timeout) {
  if (__atomic_load_n(word, __ATOMIC_SEQ_CST) != expected) {
    errno = EAGAIN;
    return -1;
  }
  const bool relative = (operation & FUTEX_CMD_MASK) == FUTEX_WAIT;
  const Time until = timeout == nullptr ? kNever
                     : relative         ? after(time_of(*timeout))
                                        : deadline_of(*timeout);
  if (scheduler().wait(word, until)) return 0;
  errno = ETIMEDOUT;
  return -1;
}

int wait_for_descriptors(pollfd* fds, nfds_t count, Time until) {
  for (;;) {
    const long ready = system_call(SYS_poll, reinterpret_cast<long>(fds), static_cast<long>(count), 0);
    if (ready != 0 || scheduler().now() >= until) return static_cast<int>(ready);
    scheduler().wait_ready(fds, count, until);
  }
}

}  // namespace
}  // namespace sluice::sim

namespace sim = sluice::sim;
using sim::Scheduler;

extern "C" {

int pthread_create(pthread_t* handle, const pthread_attr_t* attributes, void* (*body)(void*),
                   void* argument) noexcept {
  static const auto real = sim::next<decltype(&pthread_create)>("pthread_create");
  if (!Scheduler::active()) return real(handle, attributes, body, argument);
  Scheduler::Thread* const thread = sim::scheduler().add(body, argument);
  const int rc = real(handle, attributes, sim::run, thread);
  if (rc != 0) std::abort();
  sim::scheduler().know(*handle, thread);
  return rc;
}

int pthread_join(pthread_t handle, void** result) {
  static const auto real = sim::next<decltype(&pthread_join)>("pthread_join");
  if (Scheduler::active()) sim::scheduler().join(handle);
  return real(handle, result);
}

int pthread_mutex_lock(pthread_mutex_t* mutex) noexcept {
  static const auto real = sim::next<decltype(&pthread_mutex_lock)>("pthread_mutex_lock");
  if (!Scheduler::active()) return real(mutex);
  sim::lock(mutex);
  return 0;
}

int pthread_mutex_unlock(pthread_mutex_t* mutex) noexcept {
  static const auto real = sim::next<decltype(&pthread_mutex_unlock)>("pthread_mutex_unlock");
  const int rc = real(mutex);
  if (Scheduler::active() && sim::scheduler().somebody_waits_for_a_lock())
    sim::scheduler().wake(mutex, false);
  return rc;
}

int pthread_rwlock_rdlock(pthread_rwlock_t* lock) noexcept {
  while (::pthread_rwlock_tryrdlock(lock) == EBUSY) sim::scheduler().wait_for_lock(lock);
  return 0;
}
int pthread_rwlock_wrlock(pthread_rwlock_t* lock) noexcept {
  while (::pthread_rwlock_trywrlock(lock) == EBUSY) sim::scheduler().wait_for_lock(lock);
  return 0;
}
int pthread_rwlock_unlock(pthread_rwlock_t* lock) noexcept {
  static const auto real = sim::next<decltype(&pthread_rwlock_unlock)>("pthread_rwlock_unlock");
  const int rc = real(lock);
  if (Scheduler::active() && sim::scheduler().somebody_waits_for_a_lock()) sim::scheduler().wake(lock, true);
  return rc;
}

int pthread_cond_wait(pthread_cond_t* condition, pthread_mutex_t* mutex) {
  return sim::wait_for_condition(condition, mutex, sim::kNever);
}
int pthread_cond_timedwait(pthread_cond_t* condition, pthread_mutex_t* mutex, const timespec* until) {
  return sim::wait_for_condition(condition, mutex, sim::deadline_of(*until));
}
int pthread_cond_clockwait(pthread_cond_t* condition, pthread_mutex_t* mutex, clockid_t,
                           const timespec* until) {
  return sim::wait_for_condition(condition, mutex, sim::deadline_of(*until));
}
int pthread_cond_signal(pthread_cond_t* condition) noexcept {
  if (Scheduler::active()) sim::scheduler().wake(condition, false);
  return 0;
}
int pthread_cond_broadcast(pthread_cond_t* condition) noexcept {
  if (Scheduler::active()) sim::scheduler().wake(condition, true);
  return 0;
}

long syscall(long number, ...) noexcept {
  va_list rest;
  va_start(rest, number);
  std::array<long, 6> a{};
  for (long& argument : a) argument = va_arg(rest, long);
  va_end(rest);
  if (number != SYS_futex || !Scheduler::active())
    return sim::system_call(number, a[0], a[1], a[2], a[3], a[4], a[5]);
  const int command = static_cast<int>(a[1]) & FUTEX_CMD_MASK;
  if (command == FUTEX_WAKE || command == FUTEX_WAKE_BITSET) {
    sim::scheduler().wake(reinterpret_cast<void*>(a[0]), a[2] != 1);
    return 1;
  }
  return sim::wait_on_futex(reinterpret_cast<const int*>(a[0]), static_cast<int>(a[1]),
                            static_cast<int>(a[2]), reinterpret_cast<const timespec*>(a[3]));
}

int clock_gettime(clockid_t clock, timespec* out) noexcept {
  if (!Scheduler::active() || clock == CLOCK_PROCESS_CPUTIME_ID || clock == CLOCK_THREAD_CPUTIME_ID)
    return static_cast<int>(sim::system_call(SYS_clock_gettime, clock, reinterpret_cast<long>(out)));
  const sim::Machine& machine = sim::scheduler().machine();
  const sim::Time now = sim::scheduler().look();
  *out = sim::timespec_of(clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE ? machine.wall(now)
                                                                                    : machine.monotonic(now));
  return 0;
}

int gettimeofday(timeval* out, void*) noexcept {
  timespec now{};
  clock_gettime(CLOCK_REALTIME, &now);
  *out = {now.tv_sec, now.tv_nsec / 1000};
  return 0;
}

time_t time(time_t* out) noexcept {
  timespec now{};
  clock_gettime(CLOCK_REALTIME, &now);
  if (out != nullptr) *out = now.tv_sec;
  return now.tv_sec;
}

int clock_nanosleep(clockid_t clock, int flags, const timespec* time, timespec* left) {
  if (!Scheduler::active()) {
    const long rc = sim::system_call(SYS_clock_nanosleep, clock, flags, reinterpret_cast<long>(time),
                                     reinterpret_cast<long>(left));
    return static_cast<int>(rc);
  }
  sim::scheduler().wait(
      nullptr, (flags & TIMER_ABSTIME) != 0 ? sim::deadline_of(*time) : sim::after(sim::time_of(*time)));
  return 0;
}
int nanosleep(const timespec* time, timespec* left) {
  return clock_nanosleep(CLOCK_MONOTONIC, 0, time, left);
}
int usleep(useconds_t us) {
  const timespec time = sim::timespec_of(std::chrono::microseconds(us));
  return nanosleep(&time, nullptr);
}
int sched_yield() noexcept {
  if (Scheduler::active()) sim::scheduler().yield();
  return 0;
}

int ppoll(pollfd* fds, nfds_t count, const timespec* timeout, const sigset_t* mask) {
  if (!Scheduler::active()) {
    timespec left{};  // the kernel writes to it
    if (timeout != nullptr) left = *timeout;
    return static_cast<int>(sim::system_call(SYS_ppoll, reinterpret_cast<long>(fds), static_cast<long>(count),
                                             timeout == nullptr ? 0 : reinterpret_cast<long>(&left),
                                             reinterpret_cast<long>(mask), 8));
  }
  return sim::wait_for_descriptors(fds, count,
                                   timeout == nullptr ? sim::kNever : sim::after(sim::time_of(*timeout)));
}
int poll(pollfd* fds, nfds_t count, int ms) {
  const timespec timeout = sim::timespec_of(std::chrono::milliseconds(std::max(ms, 0)));
  return ppoll(fds, count, ms < 0 ? nullptr : &timeout, nullptr);
}

int epoll_wait(int fd, epoll_event* events, int most, int ms) {
  const bool active = Scheduler::active();
  if (active && ms != 0) {
    pollfd ready{fd, POLLIN, 0};
    (void)poll(&ready, 1, ms);
  }
  return static_cast<int>(
      sim::system_call(SYS_epoll_wait, fd, reinterpret_cast<long>(events), most, active ? 0 : ms));
}

// Asio wakes its threads by re-registering a descriptor that is always ready.
int epoll_ctl(int fd, int operation, int what, epoll_event* event) noexcept {
  if (Scheduler::active()) ++sim::scheduler().machine().io;
  return static_cast<int>(
      sim::system_call(SYS_epoll_ctl, fd, operation, what, reinterpret_cast<long>(event)));
}

// With this policy, the mount's workers leave their priorities and processors alone.
int sched_getscheduler(pid_t) noexcept {
  return SCHED_BATCH;
}

// Asio works without timerfd.
int timerfd_create(clockid_t, int) noexcept {
  errno = EINVAL;
  return -1;
}

// Wakes the thread of an event loop, or the tail.
ssize_t write(int fd, const void* data, size_t size) {
  if (Scheduler::active()) ++sim::scheduler().machine().io;
  return sim::system_call(SYS_write, fd, reinterpret_cast<long>(data), static_cast<long>(size));
}
int eventfd_write(int fd, eventfd_t value) {
  return write(fd, &value, sizeof value) == sizeof value ? 0 : -1;
}

// No simulated disk fills up, and reserving space for each boot would take a third of the time.
int fallocate(int fd, int mode, off_t offset, off_t length) {
  if (mode == FALLOC_FL_KEEP_SIZE) return 0;
  return static_cast<int>(sim::system_call(SYS_fallocate, fd, mode, offset, length));
}

// Handles a node that exits after an unrecoverable error.
void _Exit(int code) noexcept {
  if (Scheduler::active()) sim::scheduler().machine().exit();
  for (;;) sim::system_call(SYS_exit_group, code);
}

// Identifiers follow the seed.
int getentropy(void* buffer, std::size_t size) {
  for (std::size_t at = 0; at < size; at += 4) {
    const std::uint64_t bits = sim::scheduler().random(std::uint64_t{1} << 32);
    std::memcpy(static_cast<char*>(buffer) + at, &bits, std::min<std::size_t>(4, size - at));
  }
  return 0;
}

}  // extern "C"

// std::random_device also follows the seed.
std::random_device::result_type std::random_device::_M_getval() {
  return static_cast<result_type>(sim::scheduler().random(std::uint64_t{1} << 32));
}
