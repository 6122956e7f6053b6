#pragma once

#include "cluster/election/election_context.h"

namespace sluice::cluster {

/// The state without a lease: follows the primary, or waits for its turn to acquire the free lease.
class Follower {
 public:
  explicit Follower(ElectionContext& context) : ctx_(context) {}

  /// The epoch of the followed primary, or 0.
  Epoch epoch() const { return following_ ? following_->epoch : Epoch(0); }
  /// Returns the time of the next step, or nullopt when it is time for acquire_lease().
  std::optional<MonotonicTime> step();
  /// Backs off and returns nullptr on failure.
  std::unique_ptr<Lease> acquire_lease();
  void reset_timer() { acquire_at_.reset(); }

 private:
  void follow(const PrimaryInfo& primary);
  std::optional<MonotonicTime> schedule_candidacy();
  Duration candidacy_delay(const Record& record);
  /// Publishes why the node cannot proceed and returns the time of the next step.
  MonotonicTime blocked(ElectionState state, const std::string& reason);

  ElectionContext& ctx_;
  std::optional<PrimaryInfo> seen_;  ///< the last other holder of the lease
  std::optional<PrimaryInfo> following_;
  std::optional<MonotonicTime> acquire_at_;  ///< set when the lease becomes free
};

}  // namespace sluice::cluster
