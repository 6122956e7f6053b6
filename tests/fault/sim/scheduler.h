// A deterministic scheduler that runs one thread at a time. The thread order and the simulated time depend
// only on the seed. interpose.cc builds the C library's threads, locks, waits and clocks on it.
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

/// True time since the simulation began. Each machine's clocks deviate from it.
using Time = std::chrono::nanoseconds;
inline constexpr Time kNever = Time::max();

/// One boot of a computer. Its threads stop immediately when it is killed.
struct Machine {
  explicit Machine(std::string called) : name(std::move(called)) {}
  virtual ~Machine() = default;
  /// Called when the scheduler switches to this machine.
  virtual void enter() {}
  /// Called when one of the machine's threads exits the process.
  virtual void exit() {}
  std::string name;
  double rate = 1;       ///< speed of the monotonic clock
  Time wall_offset{};    ///< offset of the wall clock, which may jump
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

  /// Makes the calling thread the first simulated thread, on `machine`.
  void begin(std::uint64_t seed, Machine& machine);
  /// True if the calling thread is simulated.
  static bool active() { return self_ != nullptr; }

  Time now() const { return now_; }
  /// Reads the time. Time does not advance while a thread runs, unless the thread spins on the clock.
  Time look();
  Machine& machine() const { return *self_->machine; }
  /// Returns the number of thread switches. Two runs with equal counts were probably identical.
  std::uint64_t turns() const { return turns_; }
  std::uint64_t random(std::uint64_t below) { return random_() % below; }
  Time random(Time least, Time most) {
    return least + Time(random(std::uint64_t((most - least).count()) + 1));
  }

  void sleep(Time duration) { wait(nullptr, now_ + duration); }
  void yield() { wait(nullptr, now_); }
  /// Blocks until wake(what). Returns false on a timeout at `until`.
  bool wait(const void* what, Time until);
  void wake(const void* what, bool all);
  /// Blocks until a descriptor is ready, `until` is reached or the machine is woken.
  void wait_ready(pollfd* fds, nfds_t count, Time until);
  /// For pthread_mutex_unlock, which is called often.
  bool somebody_waits_for_a_lock() const { return lock_waiters_ != 0; }
  void wait_for_lock(const void* lock);

  /// Runs `body` on `machine`. Threads that `body` starts belong to that machine.
  void on_machine(Machine& machine, const std::function<void()>& body);
  /// Stops all threads of `machine` permanently. Does not return if the caller is one of them.
  void kill(Machine& machine);

  // For interpose.cc.
  struct Thread {
    std::atomic<int> turn{0};
    Machine* machine = nullptr;
    std::size_t place = 0;  ///< index in timed_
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
  unsigned looks_ = 0;  ///< clock reads since the last thread switch
  Thread* running_ = nullptr;
  std::vector<Thread*> timed_;  ///< threads that can run without wake(); most threads cannot
  std::unordered_map<const void*, std::vector<Thread*>> waiting_;
  std::vector<Thread*> ready_;
  std::unordered_map<pthread_t, Thread*> handles_;
  std::size_t lock_waiters_ = 0;
};

/// Makes a real system call, bypassing the replacements in this program.
long system_call(long number, long a = 0, long b = 0, long c = 0, long d = 0, long e = 0, long f = 0);

}  // namespace sluice::sim
