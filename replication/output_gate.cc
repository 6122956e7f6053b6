#include "replication/output_gate.h"

#include <algorithm>

#include "base/check.h"

namespace sluice::replication {
namespace {

Error may_be_discarded() {
  return make_error(Errc::stale_epoch, "a failover may have discarded data that this node has shown");
}

}  // namespace

bool OutputGate::is_enabled() const {
  MutexLock lock(mutex_);
  return state_ != State::disabled;
}

std::optional<OutputGate::Generation> OutputGate::generation() const {
  MutexLock lock(mutex_);
  return state_ != State::in_doubt ? std::optional(generation_) : std::nullopt;
}

std::optional<Result<void>> OutputGate::wait(std::optional<Generation> since, const void* owner, Done done) {
  MutexLock lock(mutex_);
  if (state_ == State::disabled) return Result<void>();
  if (state_ == State::in_doubt || since != generation_) return Result<void>(may_be_discarded());
  if (state_ == State::leading) ++shown_;
  if (confirmed_ == shown_) return Result<void>();
  waiters_.push_back({shown_, owner, std::move(done)});
  if (state_ == State::leading) request_();
  return std::nullopt;
}

void OutputGate::forget(const void* owner) {
  MutexLock lock(mutex_);
  std::erase_if(waiters_, [owner](const Waiter& waiter) { return waiter.owner == owner; });
}

void OutputGate::doubt() {
  state_ = State::in_doubt;
  ++generation_;
  end_waits(shown_, may_be_discarded());
}

void OutputGate::begin_doubt() {
  MutexLock lock(mutex_);
  CHECK(state_ != State::leading);
  doubt();
}

void OutputGate::end_doubt(bool is_enabled) {
  MutexLock lock(mutex_);
  CHECK(state_ != State::leading);
  state_ = is_enabled ? State::following : State::disabled;
  if (is_enabled) return;
  confirmed_ = shown_;
  end_waits(shown_, {});
}

void OutputGate::enable() {
  MutexLock lock(mutex_);
  if (state_ == State::disabled) state_ = State::following;
}

void OutputGate::lead(std::function<void()> request) {
  MutexLock lock(mutex_);
  CHECK(waiters_.empty());  // the previous source has ended
  request_ = std::move(request);
  is_failing_ = false;
  state_ = request_ ? State::leading : State::disabled;
  if (!request_) confirmed_ = shown_;
}

void OutputGate::end_source() {
  MutexLock lock(mutex_);
  is_failing_ = false;
  if (state_ == State::following && confirmed_ != shown_) doubt();
}

void OutputGate::end_leading(bool is_durable) {
  MutexLock lock(mutex_);
  is_failing_ = false;
  CHECK(state_ == State::leading);
  request_ = nullptr;
  if (!is_durable) return doubt();
  state_ = State::following;
  confirmed_ = shown_;
  end_waits(shown_, {});
}

std::optional<OutputGate::Sequence> OutputGate::settled(std::optional<Generation> since) const {
  MutexLock lock(mutex_);
  const bool is_settled = state_ == State::leading && since == generation_ && confirmed_ == shown_;
  return is_settled ? std::optional(shown_) : std::nullopt;
}

OutputGate::Sequence OutputGate::shown() const {
  MutexLock lock(mutex_);
  return shown_;
}

void OutputGate::show(Sequence sequence) {
  MutexLock lock(mutex_);
  if (state_ != State::disabled) shown_ = std::max(shown_, sequence);
}

void OutputGate::conclude(Sequence sequence, const Result<void>& outcome) {
  MutexLock lock(mutex_);
  if (outcome.has_value()) confirmed_ = std::max(confirmed_, std::min(sequence, shown_));
  if (sequence >= confirmed_) is_failing_ = outcome.has_error();
  end_waits(sequence, outcome);
}

bool OutputGate::is_failing() const {
  MutexLock lock(mutex_);
  return is_failing_;
}

void OutputGate::end_waits(Sequence sequence, const Result<void>& outcome) {
  for (; !waiters_.empty() && waiters_.front().sequence <= sequence; waiters_.pop_front())
    waiters_.front().done(outcome);
}

}  // namespace sluice::replication
