#pragma once

#include "base/log.h"
#include "server/roles/elector.h"

namespace sluice::server {

/// Requests the handoff of `lease.promote`. The primary refuses it until this node is an up-to-date member.
/// Not thread-safe.
class StartupPromotion {
 public:
  /// Call repeatedly while this node is a ready replica. Returns true once it has given up.
  bool attempt(Elector& elector) {
    const MonotonicTime now = monotonic_now();
    if (!deadline_) deadline_ = now + std::chrono::seconds(30);
    if (now >= *deadline_) {
      LOG_WARN("lease.promote: going on as a replica: {}", obstacle_);
      return true;
    }
    if (now < next_request_) return false;
    const Result<void> handed = elector.promote("", false, false);
    obstacle_ = handed.has_error() ? handed.error().message : "another node has won the election";
    // Every handoff interrupts writes, so a successful request is repeated only after a long pause.
    next_request_ = deadline_in(std::chrono::milliseconds(handed.has_error() ? 200 : 10'000));
    return false;
  }

 private:
  std::optional<MonotonicTime> deadline_;
  MonotonicTime next_request_ = kLongAgo;
  std::string obstacle_;
};

}  // namespace sluice::server
