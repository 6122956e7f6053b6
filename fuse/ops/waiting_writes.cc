#include "fuse/ops/waiting_writes.h"

#include <thread>

#include "base/check.h"

namespace sluice::fuse {

void WaitingWrites::wait(const std::string& name, Request request, int err,
                         std::function<void(Request)> retry) {
  CHECK(err != 0);
  if (!request.is_being_killed()) {
    MutexLock lock(mutex_);
    if (may_wait(name)) {
      waiters_.push_back({std::move(request), std::move(retry)});
      if (waiters_.size() == 1) retries_.post([this] { retry_all(); });
      return;
    }
  }
  request.error(err);
}

// SQLite repeats a refused request until its busy timeout, which counts only its own pauses. A new deadline
// for each request would multiply that timeout, so all requests of one outage share a deadline.
bool WaitingWrites::may_wait(const std::string& name) {
  constexpr auto kOutageGap = std::chrono::seconds(2);  // SQLite's longest pause is one second
  const MonotonicTime now = monotonic_now();
  const auto has_ended = [&](const auto& entry) { return now - entry.second.last_request > kOutageGap; };
  if (const auto it = outages_.find(name); it == outages_.end() || has_ended(*it))
    std::erase_if(outages_, has_ended);
  Outage& outage = outages_.try_emplace(name, Outage{now + limit_, now}).first->second;
  outage.last_request = now;
  return !stopped_ && now < outage.deadline;
}

// Polls, because no single event ends the wait: it depends on the role, the connection, the token and the
// quorum.
void WaitingWrites::retry_all() {
  constexpr auto kPause = std::chrono::milliseconds(5);
  std::this_thread::sleep_for(kPause);
  std::list<Waiter> due;
  {
    MutexLock lock(mutex_);
    due.swap(waiters_);
  }
  for (Waiter& waiter : due) waiter.retry(std::move(waiter.request));
}

void WaitingWrites::end_outage(const std::string& name) {
  MutexLock lock(mutex_);
  outages_.erase(name);
}

void WaitingWrites::stop() {
  {
    MutexLock lock(mutex_);
    stopped_ = true;
  }
  retries_.stop();
}

WaitingWrites::Ticket WaitingWrites::enter(Kind kind) {
  ++tickets_[kind];
  return Ticket(this, [kind](WaitingWrites* writes) {
    const auto held = writes->tickets_[kind]--;
    CHECK(held > 0);
  });
}

}  // namespace sluice::fuse
