#pragma once

#include <atomic>

namespace sluice::storage {

/// Coalesces requests for a task: all requests made during a round cause one more round. A slow database
/// therefore occupies one thread, however many requests it gets. Thread-safe.
class Coalescer {
 public:
  /// Returns true if the caller must run a round, from begin() to end().
  bool request() {
    State now = State::idle;
    for (;;) {
      if (now == State::queued || now == State::again) return false;
      const State next = now == State::idle ? State::queued : State::again;
      if (state_.compare_exchange_weak(now, next)) return next == State::queued;
    }
  }
  void begin() { state_.store(State::running); }
  /// Returns true if a request has arrived since begin(), and the caller must run another round.
  bool end() {
    State now = State::running;
    if (state_.compare_exchange_strong(now, State::idle)) return false;
    state_.store(State::queued);
    return true;
  }
  /// Abandons the round that request() or end() asked for.
  void cancel() { state_.store(State::idle); }

 private:
  enum class State { idle, queued, running, again };
  std::atomic<State> state_{State::idle};
};

}  // namespace sluice::storage
