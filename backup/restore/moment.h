// Chooses what a restore reads of each database and of the ordinary files.
#pragma once

#include "backup/archive/history.h"
#include "backup/archive/tree.h"
#include "backup/restore/selection.h"

namespace sluice::backup {

/// One state of a backup: its latest uploads, a restore point, or a time before its first restore point.
/// Value type.
class Moment {
 public:
  /// The latest upload of each database and of the files.
  Moment() = default;
  Moment(const History& history, const RestorePoint& point)
      : time_ms_(point.time_ms),
        number_(point.number),
        versions_(history.versions_at(point)),
        heads_(history.heads) {}
  /// What a restore of everything and a new node take: the last restore point, with the latest upload of any
  /// database that it does not know. Takes only the latest uploads if they count by themselves, or if the
  /// list of points is damaged.
  static Moment latest(const History& history, const Inventory& inventory);
  /// The restore point for `time_ms`. In a backup of an older version, which has none, each database and the
  /// files have their own last upload up to that time. Errc::position if the backup begins later.
  /// Errc::corrupt if the list of points is damaged, and may have lost that one.
  static Result<Moment> at(const History& history, std::int64_t time_ms);

  bool is_latest() const { return time_ms_ == kLatestTree; }
  bool is_restore_point() const { return versions_.has_value(); }
  std::int64_t time_ms() const { return time_ms_; }
  /// These two are only of a restore point.
  std::uint64_t number() const { return number_; }
  const Versions& versions() const { return versions_.value(); }

  /// Errc::not_found if the restore point has no such database. Errc::io if it existed, but was not backed
  /// up.
  Result<Target> target_of(const std::string& database) const;
  /// The databases in `scope`. Blocks on the store.
  Result<Selection> select(ObjectStore& store, const Scope& scope) const;
  /// Like read_tree(). Blocks on the store.
  Result<void> read_files(ObjectStore& store, Tree& tree, const Inventory& inventory) const;

 private:
  std::int64_t time_ms_ = kLatestTree;
  std::uint64_t number_ = 0;
  std::optional<Versions> versions_;
  Heads heads_;
  std::optional<Target> target_of_unknown_;
};

/// True if the uploads that end with `tree` have only a part of an undo. No restore point of a primary does.
bool is_within_undo(const Tree& tree);

/// Raises `inventory` to the last restore point, which can be a minute newer. An empty one stays empty,
/// because an operator removes the heartbeat to go on without lost objects.
void add_latest_point(const History& history, Inventory& inventory);

/// For a restore of only this database to `time_ms`. It also gets the uploads between that time's restore
/// point and the next one. Fails like History::find().
Result<Target> target_of_one(const History& history, const std::string& database, std::int64_t time_ms);

}  // namespace sluice::backup
