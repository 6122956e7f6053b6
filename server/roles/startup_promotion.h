#pragma once

#include "base/log.h"
#include "server/roles/elector.h"

namespace sluice::server {

/// Requests the handoff of `lease.promote`. The primary refuses it until this node is an up-to-date member,
/// and while it runs its own migration. Not thread-safe.
class StartupPromotion {
 public:
  /// Call repeatedly while this node is a ready replica. Returns true once it has given up.
  bool attempt(Elector& elector) {
    const MonotonicTime now = monotonic_now();
    if (!deadline_) deadline_ = now + kLimit;
    // A campaign ends by itself when its transfers stall. Only the time between campaigns counts.
    const cluster::ElectionState state = elector.status().state;
    const bool campaigns =
        state == cluster::ElectionState::candidate || state == cluster::ElectionState::catching_up;
    const MonotonicTime before = std::exchange(attempted_, now);
    if (campaigns && before != kLongAgo) *deadline_ += now - before;
    if (now >= *deadline_) {
      LOG_WARN("lease.promote: going on as a replica: {}", obstacle_);
      return true;
    }
    if (campaigns || now < next_request_) return false;
    const Result<void> handed = elector.promote_at_start();
    attempted_ = monotonic_now();
    if (handed.has_value()) *deadline_ += attempted_ - now;  // it has waited for the last commits
    if (handed.has_error() && handed.error().code == Errc::in_use) {
      // A migration can take any time, and this node's own one may be unable to write on a replica.
      deadline_ = attempted_ + kLimit;
      if (obstacle_ != handed.error().message) LOG_INFO("lease.promote: waiting: {}", handed.error().message);
    }
    obstacle_ = handed.has_error() ? handed.error().message : "another node has won the election";
    // Every handoff interrupts writes, so a successful request is repeated only after a long pause.
    next_request_ = deadline_in(std::chrono::milliseconds(handed.has_error() ? 200 : 10'000));
    return false;
  }

 private:
  static constexpr std::chrono::seconds kLimit{30};

  MonotonicTime attempted_ = kLongAgo;
  std::optional<MonotonicTime> deadline_;
  MonotonicTime next_request_ = kLongAgo;
  std::string obstacle_;
};

}  // namespace sluice::server
