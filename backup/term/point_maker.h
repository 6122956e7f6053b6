#pragma once

#include "backup/maintenance/history_keeper.h"
#include "backup/term/term_parts.h"
#include "backup/upload/point_recorder.h"

namespace sluice::backup {

/// Decides when a term makes cuts and stores their restore points (docs/internals/restore-points.md), and
/// edits the list of those. Thread-safe.
class PointMaker {
 public:
  /// See Destination::Options for the two functions, which may be empty.
  PointMaker(const TermParts& parts, std::function<void()> capture, PointRecorder::WholeState whole_state);

  PointRecorder& recorder() { return recorder_; }
  HistoryKeeper& history() { return history_; }

  /// These two do not block, and may be called with a commit lock held.
  void changed(const std::string& name);
  void manifest_changed();

  /// The chores.
  void capture() EXCLUDES(mutex_);
  void make_cut();
  void save_points();
  Result<void> save_history() EXCLUDES(mutex_);

  /// False until an upload interval has passed since the last cut.
  bool is_cut_due() const EXCLUDES(mutex_);
  /// Call before cut(). Waits briefly.
  void capture_recent_commits() EXCLUDES(mutex_);
  /// See PointRecorder::cut().
  void cut(std::optional<FunctionRef<storage::Manifest::Cursor()>> read_files) EXCLUDES(mutex_);
  /// Makes the present state a restore point as soon as the store allows. Makes no request. That fails,
  /// without a report, if the term ends first, or if the change logs no longer reach back to it.
  void hold_point();
  /// Waits for a restore point with the last cut, stores it, and returns its time. Gives up if an upload
  /// fails that is not among the `refused` ones.
  Result<std::int64_t> store_point(const UploadRequest& request, const Cancelled& cancelled,
                                   const std::set<std::string>& refused = {});

  // These block on the store.
  Result<void> edit_history(FunctionRef<Result<void>(History&)> edit);
  /// Gives the last restore point's state a name. Errc::exists if that is taken. Flush first.
  Result<void> add_named_point(const std::string& name);
  /// Keeps the restore point with this label for the continuous period. Errc::not_found if it has expired.
  Result<void> pin_point(std::int64_t time_ms);
  /// Returns false if there is no such point.
  Result<bool> remove_named_point(const std::string& name);
  /// Returns the points that a retention as short as this node's settings removes. Unless `is_dry_run`, it
  /// stores that retention.
  Result<std::vector<RestorePoint>> shorten_retention(bool is_dry_run);
  /// Lists the named points of version 0.2 for the status.
  Result<void> read_copied_points();

  /// Updates the status, and schedules the maintenance of whatever the points no longer need.
  void history_saved() EXCLUDES(mutex_);
  /// Adds the points, and the age of the oldest change that is in none.
  void add_to(BackupStatus& status) const EXCLUDES(mutex_);
  /// See HistoryKeeper::needs().
  Needs needs_of(const std::string& name, std::uint64_t deletion);
  /// False for a node that has recovered the backup and not changed it.
  bool has_own_uploads() const;
  /// How often an idle primary stores its progress.
  std::int64_t progress_interval_ms() const;

 private:
  /// The time until the earliest next cut.
  Duration cut_delay() const EXCLUDES(mutex_);
  void schedule_cut(Duration delay);
  void add_point(std::int64_t time_ms, const Versions& all, const VersionRecord& application,
                 std::uint32_t mark);
  void schedule_points() EXCLUDES(mutex_);
  Result<void> note_saved(Result<void> saved);

  const TermParts& p_;
  const std::function<void()> capture_;
  HistoryKeeper history_{p_.remote, p_.policy, p_.local.clock(), p_.lineage, p_.waiters == nullptr, [this] {
                           return p_.uploads.heads();
                         }};
  PointRecorder recorder_;

  mutable Mutex mutex_{"PointMaker"};
  CondVar captured_;
  std::uint64_t captures_begun_ GUARDED_BY(mutex_) = 0;
  std::uint64_t captures_ended_ GUARDED_BY(mutex_) = 0;
  MonotonicTime next_cut_ GUARDED_BY(mutex_){};
  MonotonicTime next_history_ GUARDED_BY(mutex_){};  ///< before it, only urgent points are listed
  BackupStatus offer_ GUARDED_BY(mutex_);            ///< the part that follows from the History
  /// By name, Needs::oldest and the number of earlier versions, when its maintenance was last scheduled for
  /// them.
  std::map<std::string, std::pair<std::uint64_t, std::size_t>> expired_ GUARDED_BY(mutex_);
};

}  // namespace sluice::backup
