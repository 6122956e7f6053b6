#pragma once

#include <algorithm>

#include "base/function_ref.h"
#include "base/log.h"
#include "base/mutex.h"
#include "cluster/election/election.h"
#include "cluster/election/lease_keeper.h"
#include "cluster/election/member_url.h"

namespace sluice::cluster {

/// The status that the election's threads publish. Thread-safe.
class StatusBoard {
 public:
  struct Observation {
    bool known;  ///< false until the lease store has responded once
    std::optional<PrimaryInfo> primary;
  };
  Observation observation() const EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    return {primary_known_, status_.primary};
  }
  /// Records the store's answer to a request that began when the board had `before`. An answer that
  /// observe_later() has overtaken is dropped.
  void observe(const std::optional<PrimaryInfo>& before, const std::optional<PrimaryInfo>& primary)
      EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    primary_known_ = true;
    if (status_.primary == before) status_.primary = primary;
    if (!status_.store_error.empty()) LOG_INFO("the lease store answers again");
    status_.store_error.clear();
  }
  /// Records `holder` if the board has not had its epoch yet, and returns true then.
  bool observe_later(const PrimaryInfo& holder) EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    if (holder.epoch <= (status_.primary ? status_.primary->epoch : status_.epoch)) return false;
    primary_known_ = true;
    status_.primary = holder;
    return true;
  }
  /// True if the cached record has the member `id` at `url`.
  bool lists(NodeId id, std::string_view url) const EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    return std::ranges::any_of(status_.members,
                               [&](const Member& m) { return m.id == id && is_same_address(m.url, url); });
  }
  /// True if the cached record allows a takeover (decision 0026).
  bool is_synchronous() const EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    return status_.is_synchronous;
  }
  bool is_store_failing() const EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    return !status_.store_error.empty();
  }
  void update(FunctionRef<void(ElectionStatus&)> change) EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    const ElectionState before = status_.state;
    change(status_);
    if (status_.state != before) LOG_INFO("election: {}", to_string(status_.state));
  }
  ElectionStatus snapshot(const LeaseKeeper& keeper, const Clock& clock) const EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    ElectionStatus status = status_;
    status.renewals = keeper.renewals();
    const MonotonicTime ends = keeper.ends();
    status.holds_lease = clock.now() < ends;
    if (status.state == ElectionState::leading && ends != MonotonicTime::max())
      status.lease_left = std::max(ends - clock.now(), Duration::zero());
    // The election thread publishes this only after its current request to the store, which can take seconds.
    if (status.state == ElectionState::leading && !status.holds_lease)
      status.state = ElectionState::stepping_down;
    return status;
  }

 private:
  mutable Mutex mutex_{"ElectionStatusBoard"};
  ElectionStatus status_ GUARDED_BY(mutex_);
  bool primary_known_ GUARDED_BY(mutex_) = false;
};

}  // namespace sluice::cluster
