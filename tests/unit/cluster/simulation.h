// A deterministic scheduler. Threads run one at a time, the clock jumps to the next deadline, and the order
// depends only on the seed.
#pragma once

#include <condition_variable>
#include <deque>
#include <functional>
#include <memory>
#include <mutex>
#include <random>
#include <string>
#include <thread>
#include <vector>

#include "cluster/election/tasks.h"

namespace sluice::cluster {

/// True time starts at 0. Each machine's clock drifts relative to it.
class Simulation {
 public:
  Simulation(std::uint64_t seed, std::size_t machines);
  ~Simulation();

  /// The clock and the threads of one machine.
  Tasks& machine(std::size_t index) { return *machines_[index]; }
  Duration now() const { return now_; }
  /// Blocks the calling thread while the other threads run.
  void sleep(Duration duration);
  /// Suspends the machine's threads for `duration`, like SIGSTOP. Its clock keeps running.
  void stop_machine(std::size_t index, Duration duration);
  bool stopped(std::size_t index) const { return now_ < machines_[index]->stopped_until; }
  Duration resumed_at(std::size_t index) const { return machines_[index]->stopped_until; }
  /// Sets a check that runs whenever time advances, while all threads are blocked.
  void at_rest(std::function<void()> check) { at_rest_ = std::move(check); }
  std::uint64_t random(std::uint64_t below) { return random_() % below; }
  Duration random(Duration least, Duration most) {
    return least + Duration(random(std::uint64_t((most - least).count()) + 1));
  }

 private:
  struct Thread {
    std::condition_variable turn;
    Duration wake{};
    std::uint64_t order = 0;
    std::size_t machine = 0;
    Thread* joiner = nullptr;
    bool done = false;
  };
  class SimWakeup;
  class SimTask;
  struct Machine : Tasks, Clock {
    Machine(Simulation& s, std::size_t i) : simulation(s), index(i) {}
    Clock& clock() override { return *this; }
    MonotonicTime now() const override;
    std::int64_t wall_ms() const override { return 0; }
    Duration true_time(MonotonicTime time) const;
    std::unique_ptr<Wakeup> make_wakeup() override;
    std::unique_ptr<Task> start(const std::string& name, std::function<void()> body) override;
    Simulation& simulation;
    std::size_t index;
    double rate = 1;
    Duration stopped_until{};
  };

  static thread_local Thread* self_;
  void block(Duration until);  ///< yields until `until`
  void pass_on(std::unique_lock<std::mutex>& lock);
  Duration due(const Thread& thread) const;

  std::mt19937_64 random_;
  std::mutex mutex_;
  Duration now_{};
  Thread* running_;
  Thread main_;
  std::vector<Thread*> threads_;
  std::vector<std::unique_ptr<Machine>> machines_;
  std::function<void()> at_rest_;
};

}  // namespace sluice::cluster
