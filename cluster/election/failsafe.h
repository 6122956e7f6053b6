// The two sides of the failsafe, with which the members extend a lease that the store does not renew
// (decision 0026).
#pragma once

#include <optional>
#include <set>

#include "cluster/election/status_board.h"

namespace sluice::cluster {

/// A member's assurance that it will not replace a primary for a while. Thread-safe.
class Vouch {
 public:
  /// `term` is the longest that this node vouches.
  Vouch(const Clock& clock, Duration term) : clock_(clock), term_(term), ends_(clock.now() + term) {}

  /// Returns the granted part of `term`. `promised` is the newest epoch that the node has promised.
  /// Errc::stale_epoch if that epoch, or one passed to stop(), is later than the primary's.
  Result<Duration> grant(const PrimaryInfo& primary, Duration term, Epoch promised) EXCLUDES(mutex_);
  struct Current {
    PrimaryInfo primary;
    MonotonicTime ends;
  };
  /// The primary that this process vouches for now, if any.
  std::optional<Current> current() const EXCLUDES(mutex_);
  /// Call when the primary of `epoch` has reported that it accepts no more writes.
  void cancel(Epoch epoch) EXCLUDES(mutex_);
  /// Refuses all epochs before `epoch` from now on. Returns the end of the last term that this process or its
  /// predecessor may have granted.
  MonotonicTime stop(Epoch epoch) EXCLUDES(mutex_);

 private:
  const Clock& clock_;
  const Duration term_;
  mutable Mutex mutex_{"Vouch"};
  std::optional<PrimaryInfo> primary_ GUARDED_BY(mutex_);
  MonotonicTime ends_ GUARDED_BY(mutex_);
  Epoch lowest_ GUARDED_BY(mutex_);  ///< the lowest epoch that may get a vouch
};

/// On the primary, asks the members to vouch whenever a renewal of the lease is late. It has its own thread,
/// because the store can block the renewer and the election thread. Thread-safe.
class Failsafe {
 public:
  /// All arguments must outlive it.
  Failsafe(Tasks& tasks, NodeRole& role, LeaseKeeper& keeper, const ElectionOptions& options);
  ~Failsafe();

  /// The members that can vouch for the epoch. `is_synchronous`: its commits all wait for a quorum.
  struct Voters {
    Epoch epoch;
    NodeId self;
    MemberLists lists;
    bool is_synchronous = false;
  };
  void set_voters(Voters voters) EXCLUDES(mutex_);
  /// See Election::is_confirmed_at().
  bool is_confirmed_at(MonotonicTime time) EXCLUDES(mutex_);

 private:
  void run() EXCLUDES(mutex_);
  /// Extends the lease if enough members vouch for `term`. Otherwise Errc::unavailable, with their errors.
  Result<void> ask_members(const Voters& voters, Duration term) EXCLUDES(mutex_);
  bool are_enough(const Voters& voters, const std::set<NodeId>& vouching) const;

  Tasks& tasks_;
  NodeRole& role_;
  LeaseKeeper& keeper_;
  const ElectionOptions& options_;
  const std::unique_ptr<Wakeup> wakeup_;
  Mutex mutex_{"Failsafe"};
  Voters voters_ GUARDED_BY(mutex_);
  MonotonicTime confirmed_at_ GUARDED_BY(mutex_) = kLongAgo;  ///< the start of the last successful round
  bool wants_confirmation_ GUARDED_BY(mutex_) = false;  ///< a caller has asked since the last round began
  bool stopping_ GUARDED_BY(mutex_) = false;
  std::unique_ptr<Tasks::Task> thread_;
};

}  // namespace sluice::cluster
