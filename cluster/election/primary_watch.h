// Finds out whether a member has lost its primary (decision 0026).
#pragma once

#include <optional>

#include "cluster/election/failsafe.h"
#include "cluster/election/status_board.h"

namespace sluice::cluster {

/// Watches the replication stream on its own thread, and asks the primary directly when the stream is silent.
/// A silent stream alone proves nothing, because this node may have stopped reading. Thread-safe.
class PrimaryWatch {
 public:
  /// The references must outlive it. `changed` runs on its thread when lost() or the vouch has changed.
  PrimaryWatch(Tasks& tasks, NodeRole& role, Vouch& vouch, const StatusBoard& status,
               const ElectionOptions& options, std::function<void()> changed);
  ~PrimaryWatch();

  /// Call whenever the node begins or ceases to follow a primary.
  void watch(const std::optional<PrimaryInfo>& primary) EXCLUDES(mutex_);
  /// The primary of `epoch` is about to make a hot restart. It does not count as lost until its next process
  /// has answered. If there is none, its lease expires.
  void expect_restart(Epoch epoch) EXCLUDES(mutex_);
  /// The epoch of the watched primary while it is lost, otherwise 0. Always 0 unless the node's settings are
  /// those of a synchronous cluster.
  Epoch lost() const EXCLUDES(mutex_);

 private:
  void run() EXCLUDES(mutex_);
  void watch_until_replaced(const PrimaryInfo& primary) EXCLUDES(mutex_);
  bool is_watching(const std::optional<PrimaryInfo>& primary) const EXCLUDES(mutex_);
  bool is_restarting(const PrimaryInfo& primary, MonotonicTime deadline) EXCLUDES(mutex_);
  bool holds_lease(const PrimaryInfo& primary, MonotonicTime deadline);
  void report(const PrimaryInfo& primary, bool is_lost) EXCLUDES(mutex_);

  Tasks& tasks_;
  NodeRole& role_;
  Vouch& vouch_;
  const StatusBoard& status_;
  const ElectionOptions& options_;
  const std::function<void()> changed_;
  const std::unique_ptr<Wakeup> wakeup_;
  mutable Mutex mutex_{"PrimaryWatch"};
  std::optional<PrimaryInfo> primary_ GUARDED_BY(mutex_);
  Epoch lost_ GUARDED_BY(mutex_);
  Epoch restarting_ GUARDED_BY(mutex_);  ///< see expect_restart(); 0 if there is none
  MonotonicTime announced_at_ GUARDED_BY(mutex_){};
  bool stopping_ GUARDED_BY(mutex_) = false;
  std::unique_ptr<Tasks::Task> thread_;
};

}  // namespace sluice::cluster
