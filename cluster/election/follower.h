#pragma once

#include "cluster/election/election_context.h"

namespace sluice::cluster {

/// The state without a lease: follows the primary, or waits for its turn to acquire a lease that is free or
/// whose holder the members have lost.
class Follower {
 public:
  explicit Follower(ElectionContext& context) : ctx_(context) {}

  /// The epoch of the followed primary, or 0.
  Epoch epoch() const { return following_ ? following_->epoch : Epoch(0); }
  /// Returns the time of the next step, or nullopt when it is time for acquire_lease().
  std::optional<MonotonicTime> step();
  /// Backs off and returns nullptr on failure.
  std::unique_ptr<Lease> acquire_lease();
  /// If acquire_lease() takes a lease over, the URLs of its holder and of the members that have not answered.
  /// The other members are enough for the election.
  std::set<std::string> silent_urls() const { return replaced_ ? silent_urls_ : std::set<std::string>(); }
  void reset_timer() { acquire_at_.reset(); }

 private:
  void follow(const PrimaryInfo& primary, bool is_vouched_for);
  std::optional<MonotonicTime> wait_for_volume(const PrimaryInfo& holder);
  std::optional<MonotonicTime> keep_following();
  void refresh_record();
  std::string obstacle_to_leading() const;
  bool have_members_lost_primary();
  std::optional<MonotonicTime> schedule_candidacy();
  Duration candidacy_delay(const Record& record);
  bool is_other_fitter_for_backup(const Record& record) const;
  /// Publishes why the node cannot proceed and returns the time of the next step.
  MonotonicTime blocked(ElectionState state, const std::string& reason);

  ElectionContext& ctx_;
  std::optional<PrimaryInfo> seen_;  ///< the last other holder of the lease
  std::optional<PrimaryInfo> following_;
  std::optional<PrimaryInfo> replaced_;
  std::set<std::string> silent_urls_;
  MonotonicTime refresh_at_{};               ///< when to read the cluster record again
  std::optional<MonotonicTime> lost_at_;     ///< set while this node has lost the followed primary
  std::optional<MonotonicTime> acquire_at_;  ///< set when the lease becomes free
};

}  // namespace sluice::cluster
