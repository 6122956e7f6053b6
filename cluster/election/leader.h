#pragma once

#include "cluster/election/election_context.h"

namespace sluice::cluster {

/// The state of the primary: keeps the member list in the cluster record up to date.
class Leader {
 public:
  enum class Origin { elected, hot_restart };
  /// `lease_epoch` is 0 if the lease did not survive a hot restart.
  Leader(ElectionContext& context, Epoch lease_epoch, Origin origin);

  Epoch epoch() const { return epoch_; }
  /// Records that another node has begun a later epoch.
  void supersede() { superseded_ = true; }
  bool has_lease() const { return !superseded_ && ctx_.keeper.valid(); }
  void report_lost_lease();
  /// The time of the next step; nullopt means at once.
  using NextStep = std::optional<MonotonicTime>;
  /// Errc::unavailable: the quorum is lost, and the caller must step down.
  Result<NextStep> step();
  /// Records the successor, stops writes and lets the successor catch up. The caller then steps down.
  Result<void> prepare_handoff(const std::string& node);
  /// See Election::forget().
  Result<void> forget(const std::string& node);

 private:
  void reset_timers();
  NextStep load_record();
  bool quorum_lost();
  void update_record();
  Result<void> write_record(const Record& record);
  void update_members(Record& record);
  bool may_move(const Member& seen, const std::vector<Member>& connected) const;
  Result<Member> find_successor(const std::string& node) const;

  ElectionContext& ctx_;
  Epoch epoch_;
  bool record_loaded_;  ///< false at first after a hot restart
  bool superseded_ = false;
  MonotonicTime record_due_{};
  std::optional<MonotonicTime> quorum_expires_;  ///< unset until a quorum has adopted the epoch
  std::map<NodeId, MonotonicTime> in_sync_since_;
  std::map<NodeId, MonotonicTime> in_sync_until_;
  std::map<NodeId, MonotonicTime> last_connected_;
};

}  // namespace sluice::cluster
