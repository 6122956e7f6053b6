#pragma once

#include <optional>

#include "storage/divergence/diverged.h"
#include "storage/divergence/history.h"
#include "storage/replica/replica_files.h"

namespace sluice::storage {

/// Tracks which primary's history a database follows. Rejects older epochs (I4) and saves transactions that
/// the primary lacks before they are overwritten (I8). Not thread-safe.
class DivergenceTracker {
 public:
  explicit DivergenceTracker(ReplicaFiles& files) : files_(files) {}

  void follow(const History& history);
  /// Checks the epoch fence for content written in `epoch`; the primary that sends it may be in a later one.
  Result<EpochStore::Pass> admit(Epoch epoch);
  /// Checks the epoch fence before the database is discarded.
  Result<EpochStore::Pass> admit_discard();
  /// Copies transactions that only this node has to lost+found. After an error, nothing may be replaced.
  Result<void> save_diverged();
  /// True if save_diverged() found such transactions at the current position.
  bool has_diverged() const { return saved_ == database_.pos(); }
  void snapshot_installed() { in_history_ = true; }
  /// Writes the report for a database that the primary lacks entirely. `moved` is its quarantine directory.
  Result<void> report_discarded(const std::string& moved);

 private:
  bool is_only_behind(const EpochNumbers& numbers) const;
  bool was_recovered(const EpochNumbers& numbers) const;
  bool has_only_unacknowledged_commits(const EpochNumbers& numbers) const;
  bool log_has_all(const Diverged& lost, const EpochNumbers& numbers) const;

  ReplicaFiles& files_;
  ReplicaContext& context_ = files_.context();
  Database& database_ = files_.database();
  ReplicaHealth& health_ = files_.health();
  const std::string& name_ = database_.name();
  History history_;
  bool in_history_ = false;   ///< the local content is known to be part of history_
  std::optional<Pos> saved_;  ///< diverged change sets up to this position are in lost+found
};

}  // namespace sluice::storage
