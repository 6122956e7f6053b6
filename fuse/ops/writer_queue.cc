#include "fuse/ops/writer_queue.h"

#include <algorithm>

namespace sluice::fuse {
namespace {

/// A refused client keeps its place for this long. SQLite's busy handler sleeps up to 100 ms.
constexpr auto kPlaceLifetime = std::chrono::milliseconds(120);
constexpr auto kQueueCheckPause = std::chrono::milliseconds(10);

}  // namespace

void WriterQueue::Queue::give_turn(Turn next, std::uint64_t owner) {
  turn = next;
  turn_owner = owner;
  turn_ends = deadline_in(kLongestTurn);
}

void WriterQueue::Queue::expire_turn() {
  if (!has_turn() || monotonic_now() < turn_ends) return;
  if (turn == Turn::reserved) drop_place(turn_owner);  // the client has given up, and only wanted to read
  turn = turn == Turn::reserved ? Turn::free : Turn::too_long;
}

void WriterQueue::Queue::drop_place(std::uint64_t owner) {
  std::erase_if(waiters, [owner](const Waiter& waiter) { return waiter.owner == owner && !waiter.resume; });
}

bool WriterQueue::begin_turn(const std::string& database, std::uint64_t owner, pid_t thread) {
  MutexLock lock(mutex_);
  Queue& queue = queues_[database];
  queue.expire_turn();
  const bool has_held_request =
      std::ranges::any_of(queue.waiters, [](const Waiter& one) { return one.resume != nullptr; });
  if (queue.has_turn() ? queue.turn_owner != owner : has_held_request) {
    note_refusal(queue, owner, thread);
    timer_.schedule(database, deadline_in(kQueueCheckPause));
    return false;
  }
  queue.give_turn(Turn::writing, owner);
  return true;
}

void WriterQueue::note_refusal(Queue& queue, std::uint64_t owner, pid_t thread) {
  const auto known = std::ranges::find_if(
      queue.waiters, [&](const Waiter& waiter) { return waiter.owner == owner && waiter.thread == thread; });
  (known != queue.waiters.end() ? *known : queue.waiters.emplace_back(Waiter{owner, thread})).since =
      monotonic_now();
}

void WriterQueue::end_turn(const std::string& database, std::uint64_t owner, std::optional<pid_t> refused) {
  {
    MutexLock lock(mutex_);
    Queue& queue = queues_[database];
    if (refused)
      note_refusal(queue, owner, *refused);
    else
      queue.drop_place(owner);
    if (queue.turn_owner == owner && queue.turn != Turn::reserved) queue.turn = Turn::free;
  }
  advance(database);
}

bool WriterQueue::try_hold(const std::string& database, std::uint64_t owner, pid_t thread,
                           FunctionRef<Resume()> hold) {
  MutexLock lock(mutex_);
  const auto found = queues_.find(database);
  if (found == queues_.end() || is_stopped_) return false;
  Queue& queue = found->second;
  queue.expire_turn();
  // A held request blocks the other threads of its process, so it must not wait for one of them.
  if (!queue.has_turn() || queue.turn_owner == owner) return false;
  const auto waiter = std::ranges::find_if(queue.waiters, [&](const Waiter& one) {
    return one.owner == owner && one.thread == thread && !one.resume && one.patience > Duration::zero();
  });
  if (waiter == queue.waiters.end()) return false;
  waiter->since = monotonic_now();
  waiter->resume = hold();
  return true;
}

void WriterQueue::reserve(const std::string& database, std::uint64_t owner) {
  MutexLock lock(mutex_);
  const auto queue = queues_.find(database);
  if (queue != queues_.end() && queue->second.turn_owner == owner && queue->second.turn == Turn::reserved)
    queue->second.turn_ends = deadline_in(kReservation);
}

// Gives a free turn to the oldest held request. The others go on without a turn if the present transaction is
// a long one, or if they have waited for too long.
void WriterQueue::advance(const std::string& database) {
  std::vector<std::pair<Resume, bool>> resumed;
  {
    MutexLock lock(mutex_);
    Queue& queue = queues_[database];
    const MonotonicTime now = monotonic_now();
    queue.expire_turn();
    for (Waiter& waiter : queue.waiters) {
      if (!waiter.resume) continue;
      waiter.patience -= now - std::exchange(waiter.since, now);
      const bool gets_turn = queue.turn == Turn::free && !is_stopped_;
      if (gets_turn) queue.give_turn(Turn::reserved, waiter.owner);
      if (gets_turn || queue.turn == Turn::too_long || is_stopped_ || waiter.patience <= Duration::zero())
        resumed.emplace_back(std::exchange(waiter.resume, nullptr), gets_turn);
    }
    std::erase_if(queue.waiters,
                  [now](const Waiter& one) { return !one.resume && now - one.since > kPlaceLifetime; });
    if (!queue.waiters.empty())
      timer_.schedule(database, now + kQueueCheckPause);
    else if (!queue.has_turn())
      queues_.erase(database);
  }
  for (const auto& [resume, has_turn] : resumed) resume(has_turn);
}

void WriterQueue::stop() {
  timer_.join();
  std::vector<std::string> databases;
  {
    MutexLock lock(mutex_);
    is_stopped_ = true;
    for (const auto& [database, queue] : queues_) databases.push_back(database);
  }
  for (const std::string& database : databases) advance(database);
}

}  // namespace sluice::fuse
