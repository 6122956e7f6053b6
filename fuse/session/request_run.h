// Speeds up a run: back-to-back requests from one thread, such as a checkpoint's page writes. Most of their
// latency comes from waking two idle CPUs, the worker's and then the application's (25 to 100 us on a virtual
// machine, against 11 us on one CPU). During a run one worker, the runner, serves all requests on the
// application's CPU under SCHED_IDLE. The kernel then treats that CPU as idle, so the reply wakes the
// application there instead of migrating it. A read or sync ends the run, because it could keep the runner
// from other clients' requests.
//
// A SCHED_IDLE thread starves on a busy CPU, so another worker watches the runner and restores its policy or
// ends the run within milliseconds. The watcher needs the mutex, so no thread may hold it under SCHED_IDLE or
// while changing CPUs, when it could stall for seconds. The runner therefore switches to SCHED_IDLE without
// the mutex, and switches back if the run has ended in the meantime:
//
//   runner                               thread ending the run (mutex held)
//   SCHED_IDLE                           runner_ = 0
//   runner_ == self?                     runner: SCHED_OTHER
//     no: SCHED_OTHER
#pragma once

#include <sched.h>
#include <sys/types.h>

#include <atomic>
#include <cstdint>

#include "base/mutex.h"

namespace sluice::fuse {

/// Thread-safe. Each worker of a session calls these functions around its requests, in declaration order.
class RequestRun {
 public:
  enum class Part {
    member,   ///< short, and its sender waits for the answer
    neutral,  ///< sent asynchronously by the kernel (RELEASE, FORGET)
    other,    ///< ends a run
  };
  static Part part_of(std::uint32_t opcode);

  /// Runs are disabled unless the process uses SCHED_OTHER and may return to it from SCHED_IDLE.
  RequestRun();

  /// Call before reading a request. During a run, blocks every worker except the runner.
  void before_read() EXCLUDES(mutex_);
  /// `thread` is the sender's thread id, or 0 if unknown.
  void received(Part part, pid_t thread) EXCLUDES(mutex_);
  /// Call after replying or handing the request to another thread.
  void processed();
  /// Call before starting another worker. Ends the caller's run, because the new thread would inherit its CPU
  /// affinity and SCHED_IDLE policy and could starve.
  void before_new_worker() EXCLUDES(mutex_);
  /// Call when the worker exits.
  void leave() EXCLUDES(mutex_);

  std::uint64_t runs() const { return runs_.load(std::memory_order_relaxed); }

 private:
  enum class State {
    none,
    gathering,  ///< a run was detected; workers park after their request, and the last becomes the runner
    running,
  };
  struct Worker {
    pid_t thread = 0;
    bool reads = false;
    bool runs = false;  ///< stale if the watcher ended the run; use is_runner()
    int cpu = -1;
    int members = 0;       ///< requests served in this run
    cpu_set_t affinity{};  ///< before this run
  };
  static Worker& worker();
  bool is_runner(Worker& self);
  void count(Part part, pid_t thread);
  bool begin(Worker& self) REQUIRES(mutex_);
  void take_place(Worker& self) EXCLUDES(mutex_);
  void become_idle(Worker& self) EXCLUDES(mutex_);
  void move_to(Worker& self, int cpu) EXCLUDES(mutex_);
  void end(Worker& self, bool broken) EXCLUDES(mutex_);
  void end_locked(bool broken) REQUIRES(mutex_);
  void watch() REQUIRES(mutex_);
  void check_runner() REQUIRES(mutex_);
  void follow(Worker& self) EXCLUDES(mutex_);

  bool possible_ = false;
  std::atomic<State> state_{State::none};
  std::atomic<int> readers_{0};  ///< workers in or entering read(2), excluding the runner
  std::atomic<pid_t> thread_{0};
  std::atomic<std::int64_t> last_member_ns_{0};
  std::atomic<int> consecutive_{0};
  std::atomic<std::int64_t> not_before_ns_{0};
  std::atomic<std::int64_t> busy_since_ns_{0};   ///< start of the runner's request; 0 between requests
  std::atomic<std::int64_t> equal_until_ns_{0};  ///< the runner uses SCHED_OTHER until then; 0: SCHED_IDLE
  std::atomic<std::uint64_t> runs_{0};

  Mutex mutex_{"RequestRun"};
  CondVar changed_;
  std::atomic<pid_t> runner_{0};             ///< changed under the mutex
  cpu_set_t affinity_ GUARDED_BY(mutex_){};  ///< the runner's original affinity
  bool watched_ GUARDED_BY(mutex_) = false;
  std::int64_t penalty_ns_ GUARDED_BY(mutex_) = 0;
};

}  // namespace sluice::fuse
