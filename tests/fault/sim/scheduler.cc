#include "tests/fault/sim/scheduler.h"

#include <dlfcn.h>
#include <linux/futex.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstdio>
#include <cstdlib>
#include <utility>

namespace sluice::sim {
namespace {

constexpr Time kBooted = std::chrono::hours(1000);  // uptime of all machines at true time 0
constexpr Time kWallClock = std::chrono::seconds(1'800'000'000);

void await_turn(std::atomic<int>& turn) {
  while (turn.exchange(0) == 0) system_call(SYS_futex, reinterpret_cast<long>(&turn), FUTEX_WAIT_PRIVATE, 0);
}

void give_turn(std::atomic<int>& turn) {
  turn.store(1);
  system_call(SYS_futex, reinterpret_cast<long>(&turn), FUTEX_WAKE_PRIVATE, 1);
}

}  // namespace

long system_call(long number, long a, long b, long c, long d, long e, long f) {
  static const auto call = reinterpret_cast<long (*)(long, ...)>(::dlsym(RTLD_NEXT, "syscall"));
  return call(number, a, b, c, d, e, f);
}

thread_local Scheduler::Thread* Scheduler::self_ = nullptr;

Time Machine::monotonic(Time now) const {
  return kBooted + Time(static_cast<Time::rep>(static_cast<double>(now.count()) * rate));
}

Time Machine::wall(Time now) const {
  return kWallClock + monotonic(now) + wall_offset;
}

Time Machine::when(Time time) const {
  constexpr Time kForever = std::chrono::hours(100'000);
  if (time <= kBooted) return Time(0);
  if (time > kForever) return kForever;
  return Time(static_cast<Time::rep>(static_cast<double>((time - kBooted).count()) / rate)) + Time(1000);
}

Scheduler& Scheduler::instance() {
  static auto* const scheduler = new Scheduler;
  return *scheduler;
}

void Scheduler::begin(std::uint64_t seed, Machine& machine) {
  random_.seed(seed);
  auto* const first = new Thread;
  first->machine = &machine;
  add_timed(*first);
  running_ = first;
  self_ = first;
}

Time Scheduler::due(Thread& thread) {
  Machine& machine = *thread.machine;
  if (thread.fds != nullptr && thread.until > now_ && thread.io_seen != machine.io) {
    thread.io_seen = machine.io;
    if (system_call(SYS_poll, reinterpret_cast<long>(thread.fds), static_cast<long>(thread.count), 0) > 0)
      thread.until = now_;
  }
  return thread.until == kNever ? kNever : std::max(thread.until, machine.stopped_until);
}

// Chooses a runnable thread. Advances the time if there is none.
Scheduler::Thread& Scheduler::choose() {
  for (;;) {
    Time soonest = kNever;
    ready_.clear();
    for (Thread* const thread : timed_) {
      const Time at = due(*thread);
      if (at <= now_)
        ready_.push_back(thread);
      else
        soonest = std::min(soonest, at);
    }
    if (!ready_.empty()) return *ready_[ready_.size() == 1 ? 0 : random_() % ready_.size()];
    if (soonest == kNever) {
      std::fprintf(stderr, "deadlock: all threads are blocked\n");
      std::abort();
    }
    now_ = soonest;
  }
}

Time Scheduler::look() {
  constexpr unsigned kMany = 10'000;
  if (++looks_ > kMany) now_ += std::chrono::microseconds(10);
  return now_;
}

void Scheduler::pass(Thread* me) {
  looks_ = 0;
  const int error = errno;
  Thread& next = choose();
  if (&next != me) hand_over(me, next);
  errno = error;
}

void Scheduler::hand_over(Thread* me, Thread& next) {
  ++turns_;
  next.machine->enter();
  running_ = &next;
  give_turn(next.turn);
  if (me != nullptr) await_turn(me->turn);
}

void Scheduler::add_timed(Thread& thread) {
  thread.place = timed_.size();
  timed_.push_back(&thread);
}

void Scheduler::remove_timed(Thread& thread) {
  timed_[thread.place] = timed_.back();
  timed_[thread.place]->place = thread.place;
  timed_.pop_back();
}

bool Scheduler::wait(const void* what, Time until) {
  Thread* const me = self_;
  me->until = until;
  me->woken = false;
  if (what != nullptr) waiting_[what].push_back(me);
  if (until == kNever && me->fds == nullptr) remove_timed(*me);
  pass(me);
  if (what != nullptr && !me->woken) std::erase(waiting_[what], me);
  return me->woken;
}

void Scheduler::wake(const void* what, bool all) {
  const auto found = waiting_.find(what);
  if (found == waiting_.end()) return;
  std::vector<Thread*>& waiting = found->second;
  while (!waiting.empty()) {
    const auto next =
        waiting.begin() + static_cast<std::ptrdiff_t>(waiting.size() == 1 ? 0 : random_() % waiting.size());
    Thread& thread = **next;
    waiting.erase(next);
    if (thread.until == kNever && thread.fds == nullptr) add_timed(thread);
    thread.woken = true;
    thread.until = now_;
    if (!all) break;
  }
  if (waiting.empty()) waiting_.erase(found);
}

void Scheduler::wait_for_lock(const void* lock) {
  ++lock_waiters_;
  self_->for_lock = true;
  wait(lock, kNever);
  self_->for_lock = false;
  --lock_waiters_;
}

void Scheduler::wait_ready(pollfd* fds, nfds_t count, Time until) {
  Thread* const me = self_;
  me->fds = fds;
  me->count = count;
  me->io_seen = me->machine->io;
  wait(me->machine, until);
  me->fds = nullptr;
}

void Scheduler::on_machine(Machine& machine, const std::function<void()>& body) {
  Machine* const before = std::exchange(self_->machine, &machine);
  machine.enter();
  body();
  self_->machine = before;
  before->enter();
}

void Scheduler::kill(Machine& machine) {
  machine.dead = true;
  for (std::size_t i = timed_.size(); i-- > 0;)
    if (timed_[i]->machine == &machine) remove_timed(*timed_[i]);
  for (auto& [what, threads] : waiting_) {
    std::erase_if(threads, [&](const Thread* thread) {
      if (thread->machine != &machine) return false;
      if (thread->for_lock) --lock_waiters_;
      return true;
    });
  }
  if (self_->machine == &machine) pass(self_);
}

Scheduler::Thread* Scheduler::add(void* (*body)(void*), void* argument) {
  auto* const thread = new Thread;
  thread->machine = self_->machine;
  thread->until = now_;
  thread->body = body;
  thread->argument = argument;
  add_timed(*thread);
  return thread;
}

void Scheduler::enter(Thread* thread) {
  await_turn(thread->turn);
  self_ = thread;
}

// The C library's thread cleanup runs outside the simulation.
void Scheduler::leave() {
  Thread* const me = std::exchange(self_, nullptr);
  me->done = true;
  remove_timed(*me);
  wake(me, true);
  pass(nullptr);
}

void Scheduler::join(pthread_t handle) {
  const auto found = handles_.find(handle);
  if (found == handles_.end()) return;
  Thread* const thread = found->second;
  while (!thread->done) wait(thread, kNever);
  handles_.erase(handle);
  delete thread;
}

}  // namespace sluice::sim
