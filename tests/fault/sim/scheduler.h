// Threads that run one at a time, in simulated time: who is next, and what time it is, depends on the seed
// alone. interpose.cc makes the C library's threads, locks, waits and clocks of it, for everything that is
// linked into this program.
#pragma once

#include <poll.h>
#include <pthread.h>

#include <atomic>
#include <chrono>
#include <cstdint>
#include <functional>
#include <random>
#include <string>
#include <unordered_map>
#include <vector>

namespace sluice::sim {

/// True time since the simulation began. It is nobody's clock.
using Time = std::chrono::nanoseconds;
inline constexpr Time kNever = Time::max();

/// A computer from one start to the next. Its threads end with it, wherever they are.
struct Machine {
  explicit Machine(std::string called) : name(std::move(called)) {}
  virtual ~Machine() = default;
  /// Its threads have the turn from now on.
  virtual void enter() {}
  /// One of them has ended the process.
  virtual void exit() {}
  std::string name;
  double rate = 1;       ///< of its monotonic clock
  Time wall_offset{};    ///< of its wall clock, which may jump
  Time stopped_until{};  ///< SIGSTOP: its threads do not run, its clocks do
  bool dead = false;
  std::uint64_t io = 0;  ///< grows whenever one of its descriptors may have become ready

  Time monotonic(Time now) const;
  Time wall(Time now) const;
  /// The first moment at which monotonic() is not before `time`.
  Time when(Time time) const;
};

class Scheduler {
 public:
  static Scheduler& instance();

  /// The calling thread becomes the first one, of `machine`.
  void begin(std::uint64_t seed, Machine& machine);
  /// Does the calling thread live in the simulation?
  static bool active() { return self_ != nullptr; }

  Time now() const { return now_; }
  /// Somebody looks at a clock. It stands still while one thread runs, unless that does nothing but look.
  Time look();
  Machine& machine() const { return *self_->machine; }
  /// How often another thread came next: two runs of which this is the same have probably been the same.
  std::uint64_t turns() const { return turns_; }
  std::uint64_t random(std::uint64_t below) { return random_() % below; }
  Time random(Time least, Time most) {
    return least + Time(random(std::uint64_t((most - least).count()) + 1));
  }

  void sleep(Time duration) { wait(nullptr, now_ + duration); }
  void yield() { wait(nullptr, now_); }
  /// Until somebody calls wake(); false: not before `until`.
  bool wait(const void* what, Time until);
  void wake(const void* what, bool all);
  /// Returns when one of them is ready, at `until`, or when somebody wakes the machine.
  void wait_ready(pollfd* fds, nfds_t count, Time until);
  /// For pthread_mutex_unlock, which is called often.
  bool somebody_waits_for_a_lock() const { return lock_waiters_ != 0; }
  void wait_for_lock(const void* lock);

  /// The calling thread runs `body` there, and so do threads that it starts.
  void on_machine(Machine& machine, const std::function<void()>& body);
  /// None of its threads runs any more. Does not return if the caller is one of them.
  void kill(Machine& machine);

  // interpose.cc
  struct Thread {
    std::atomic<int> turn{0};
    Machine* machine = nullptr;
    std::size_t place = 0;  ///< in timed_
    Time until{};           ///< runs at this time at the latest
    pollfd* fds = nullptr;
    nfds_t count = 0;
    std::uint64_t io_seen = 0;
    bool for_lock = false;
    bool woken = false;
    bool done = false;
    void* (*body)(void*) = nullptr;
    void* argument = nullptr;
  };
  Thread* add(void* (*body)(void*), void* argument);
  void know(pthread_t handle, Thread* thread) { handles_[handle] = thread; }
  void enter(Thread* thread);
  void leave();
  void join(pthread_t handle);

 private:
  void pass(Thread* me);
  void hand_over(Thread* me, Thread& next);
  Thread& choose();
  Time due(Thread& thread);
  void add_timed(Thread& thread);
  void remove_timed(Thread& thread);

  static thread_local Thread* self_;
  std::mt19937_64 random_;
  Time now_{};
  std::uint64_t turns_ = 0;
  unsigned looks_ = 0;  ///< since the turn was passed on
  Thread* running_ = nullptr;
  std::vector<Thread*> timed_;  ///< whose turn may come without wake(): most threads sleep for good
  std::unordered_map<const void*, std::vector<Thread*>> waiting_;
  std::vector<Thread*> ready_;
  std::unordered_map<pthread_t, Thread*> handles_;
  std::size_t lock_waiters_ = 0;
};

/// The system's own call, whatever this program defines.
long system_call(long number, long a = 0, long b = 0, long c = 0, long d = 0, long e = 0, long f = 0);

}  // namespace sluice::sim
