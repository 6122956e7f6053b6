#pragma once

#include <functional>

#include "backup/archive/history.h"
#include "base/clock.h"
#include "base/function_ref.h"
#include "base/mutex.h"
#include "storage/lineage.h"

namespace sluice::backup {

/// Keeps the History in one store up to date, for one term as the primary. What it tells the maintenance may
/// be deleted is always what the stored list no longer needs. Thread-safe.
class HistoryKeeper {
 public:
  /// The references outlive it. See History::counts_only_points. `heads` does not block on the store.
  HistoryKeeper(ObjectStore& remote, const Policy& policy, Clock& clock, const storage::Lineage& lineage,
                bool counts_only_points, std::function<Heads()> heads)
      : remote_(remote),
        policy_(policy),
        clock_(clock),
        lineage_(lineage),
        counts_only_points_(counts_only_points),
        heads_(std::move(heads)) {}

  /// Must succeed before the term's first upload. `has_older_objects`: the backup is not new. Blocks.
  Result<void> load(bool has_older_objects) EXCLUDES(write_mutex_, mutex_);
  /// Adds a restore point, which the next save() lists. `mark` is the Origin::mark of the upload that is this
  /// point by itself, or 0. Does not block.
  void add(std::int64_t time_ms, const Versions& all, const VersionRecord& record = {},
           std::uint32_t mark = 0) EXCLUDES(mutex_);
  /// The mark with which the next upload of `name` stores a point in which nothing else has changed. 0 if a
  /// reader would not find that upload.
  std::uint32_t next_mark(const std::string& name) const EXCLUDES(mutex_);
  /// When the oldest point was added that a reader cannot find yet; nullopt if there is none.
  std::optional<MonotonicTime> unstored_since() const EXCLUDES(mutex_);
  /// Stores the new points and the progress, and lets the retention remove points. `edit`, if set, first
  /// changes the list, or refuses with an error. Blocks.
  ///   Errc::stale_epoch  a later primary writes the backup
  ///   Errc::corrupt      the stored list cannot be read
  ///   Errc::no_space     the store is full; the retention applies all the same, also one that `edit` has set
  Result<void> save(std::optional<FunctionRef<Result<void>(History&)>> edit = std::nullopt)
      EXCLUDES(write_mutex_, mutex_);
  /// Call before an upload. Stores History::counts_only_points if the previous term had another value. Blocks
  /// only then.
  Result<void> announce_what_counts() EXCLUDES(write_mutex_, mutex_);

  /// Calls `visit` with the list. It must not block.
  void inspect(FunctionRef<void(const History&)> visit) const EXCLUDES(mutex_);
  /// `deletion` is the TXID of the backup's last object if that deletes the database, and otherwise 0.
  Needs needs(const std::string& name, std::uint64_t deletion) EXCLUDES(mutex_);
  /// The highest version of `name` that a point has had, or 0.
  std::uint64_t highest_version(const std::string& name) const EXCLUDES(mutex_);
  /// Call when the backup has no objects of a deleted database any more.
  void forget(const std::string& name) EXCLUDES(mutex_);
  bool has_unsaved_points() const EXCLUDES(mutex_);

 private:
  /// A point that the stored list lacks.
  struct Unsaved {
    RestorePoint point;
    Versions all;
    VersionRecord record;
    std::uint32_t mark = 0;
    MonotonicTime added{};
    bool is_stored = false;  ///< by its upload
  };

  bool append(Unsaved& one) REQUIRES(mutex_);
  bool may_count_only_points() const REQUIRES(mutex_);
  std::int64_t progress_at(MonotonicTime time) const REQUIRES(mutex_);
  Result<void> reload() REQUIRES(write_mutex_) EXCLUDES(mutex_);
  Result<void> write(std::optional<FunctionRef<Result<void>(History&)>> edit) REQUIRES(write_mutex_)
      EXCLUDES(mutex_);
  void expire_without_saving(const History& next) REQUIRES(write_mutex_) EXCLUDES(mutex_);

  ObjectStore& remote_;
  const Policy& policy_;
  Clock& clock_;
  const storage::Lineage& lineage_;
  const bool counts_only_points_;
  const std::function<Heads()> heads_;

  Mutex write_mutex_{"HistoryKeeper.write"};  ///< held during requests
  HistoryPlace place_ GUARDED_BY(write_mutex_);
  bool is_current_ GUARDED_BY(write_mutex_) = false;  ///< no write has failed since the list was read
  bool has_older_objects_ GUARDED_BY(write_mutex_) = false;
  /// The progress of the last complete list; nullopt if the next list must be complete.
  std::optional<std::int64_t> complete_at_ms_ GUARDED_BY(write_mutex_) = 0;

  mutable Mutex mutex_{"HistoryKeeper"};
  History history_ GUARDED_BY(mutex_);  ///< the stored list, with the unsaved points
  std::vector<Unsaved> unsaved_ GUARDED_BY(mutex_);
  std::uint64_t last_listed_ GUARDED_BY(mutex_) = 0;  ///< see HistoryPlace
  bool is_own_list_ GUARDED_BY(mutex_) = false;       ///< this term has written the stored one
  bool has_own_point_ GUARDED_BY(mutex_) = false;     ///< this term has called add()
  std::int64_t saved_progress_ms_ GUARDED_BY(mutex_) = 0;
  MonotonicTime saved_at_ GUARDED_BY(mutex_) = clock_.now();
};

/// `stored`, with each period that `wanted` makes longer. With `may_shorten`, also with the shorter ones.
Retention adopt_retention(Retention stored, const WantedRetention& wanted, bool may_shorten);

}  // namespace sluice::backup
