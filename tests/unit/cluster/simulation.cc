#include "tests/unit/cluster/simulation.h"

#include <algorithm>

#include "base/check.h"

namespace sluice::cluster {
namespace {

constexpr Duration kNever = Duration::max();
constexpr MonotonicTime kStart{std::chrono::hours(1000)};

}  // namespace

thread_local Simulation::Thread* Simulation::self_ = nullptr;

Simulation::Simulation(std::uint64_t seed, std::size_t machines)
    : random_(seed), running_(&main_), threads_{&main_} {
  self_ = &main_;
  for (std::size_t i = 0; i < machines; ++i) {
    machines_.push_back(std::make_unique<Machine>(*this, i));
    machines_.back()->rate = 0.98 + 0.0004 * static_cast<double>(random(100));
  }
  // The test's own thread is never stopped.
  main_.machine = machines;
}

Simulation::~Simulation() {
  CHECK(threads_.size() == 1);
}

MonotonicTime Simulation::Machine::now() const {
  return kStart + Duration(static_cast<Duration::rep>(static_cast<double>(simulation.now_.count()) * rate));
}

/// The first at which now() is not before `time`.
Duration Simulation::Machine::true_time(MonotonicTime time) const {
  if (time <= kStart) return Duration::zero();
  if (time - kStart > std::chrono::hours(10000)) return std::chrono::hours(10000);
  return Duration(static_cast<Duration::rep>(static_cast<double>((time - kStart).count()) / rate)) +
         std::chrono::microseconds(1);
}

Duration Simulation::due(const Thread& thread) const {
  const bool of_machine = thread.machine < machines_.size();
  return of_machine && thread.wake != kNever ? std::max(thread.wake, machines_[thread.machine]->stopped_until)
                                             : thread.wake;
}

// Runs the thread that is due first. The seed breaks ties.
void Simulation::pass_on(std::unique_lock<std::mutex>&) {
  Thread* next = nullptr;
  for (Thread* thread : threads_) {
    if (thread->done) continue;
    if (next == nullptr || std::pair(std::max(due(*thread), now_), thread->order) <
                               std::pair(std::max(due(*next), now_), next->order))
      next = thread;
  }
  CHECK(next != nullptr && due(*next) != kNever);  // deadlock
  if (due(*next) > now_) {
    if (at_rest_) at_rest_();
    now_ = due(*next);
  }
  running_ = next;
  next->turn.notify_one();
}

void Simulation::block(Duration until) {
  std::unique_lock lock(mutex_);
  Thread* me = self_;
  me->wake = until;
  me->order = random_();
  pass_on(lock);
  me->turn.wait(lock, [&] { return running_ == me; });
}

void Simulation::sleep(Duration duration) {
  block(now_ + duration);
}

void Simulation::stop_machine(std::size_t index, Duration duration) {
  machines_[index]->stopped_until = std::max(machines_[index]->stopped_until, now_ + duration);
}

class Simulation::SimWakeup final : public Wakeup {
 public:
  explicit SimWakeup(Machine& machine) : machine_(machine) {}
  void notify() override {
    notified_ = true;
    if (waiting_ != nullptr) waiting_->wake = std::min(waiting_->wake, machine_.simulation.now_);
  }
  void wait_until(MonotonicTime time) override {
    if (!notified_) {
      waiting_ = self_;
      machine_.simulation.block(machine_.true_time(time));
      waiting_ = nullptr;
    }
    notified_ = false;
  }

 private:
  Machine& machine_;
  Thread* waiting_ = nullptr;
  bool notified_ = false;
};

class Simulation::SimTask final : public Tasks::Task {
 public:
  SimTask(Simulation& simulation, std::size_t machine, std::function<void()> body) : simulation_(simulation) {
    state_.machine = machine;
    state_.wake = simulation.now_;
    state_.order = simulation.random_();
    simulation.threads_.push_back(&state_);
    thread_ = std::thread([this, body = std::move(body)] {
      self_ = &state_;
      {
        std::unique_lock lock(simulation_.mutex_);
        state_.turn.wait(lock, [&] { return simulation_.running_ == &state_; });
      }
      body();
      std::unique_lock lock(simulation_.mutex_);
      state_.done = true;
      if (state_.joiner != nullptr) state_.joiner->wake = simulation_.now_;
      simulation_.pass_on(lock);
    });
  }
  ~SimTask() override {
    while (!state_.done) {
      state_.joiner = self_;
      simulation_.block(kNever);
    }
    thread_.join();
    std::erase(simulation_.threads_, &state_);
  }

 private:
  Simulation& simulation_;
  Thread state_;
  std::thread thread_;
};

std::unique_ptr<Wakeup> Simulation::Machine::make_wakeup() {
  return std::make_unique<SimWakeup>(*this);
}

std::unique_ptr<Tasks::Task> Simulation::Machine::start(const std::string&, std::function<void()> body) {
  return std::make_unique<SimTask>(simulation, index, std::move(body));
}

}  // namespace sluice::cluster
