// The restore points of a backup. docs/internals/restore-points.md has the model.
#pragma once

#include <boost/container/flat_map.hpp>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "backup/archive/application_version.h"
#include "backup/archive/database_point.h"
#include "backup/archive/policy.h"
#include "backup/store/object_store.h"

namespace sluice::backup {

/// Begins the name of a point that keeps the uploads which were ahead of the last restore point.
inline constexpr std::string_view kLaterCommitsPoint = "later-commits-";

/// One state of all databases and ordinary files.
struct RestorePoint {
  std::uint64_t number = 0;      ///< gives the order of the points
  std::int64_t time_ms = 0;      ///< only a label: by the primary's clock, the point has no later change
  std::int64_t progress_ms = 0;  ///< History::progress_ms when it was added
  std::string name{};            ///< a point with a name never expires
  bool is_pinned = false;        ///< it stays for the whole continuous period
  /// The progress at which the next point followed; 0 until History::thin_out() has seen that one.
  std::int64_t replaced_ms = 0;
};

/// A change of the application's version. Its point does not expire.
struct Update {
  std::uint64_t point = 0;  ///< the number of the last one before `to` started
  ApplicationVersion from;
  ApplicationVersion to;
};

/// What a restore point has of one database, or of the ordinary files.
struct Version {
  enum class State : std::uint8_t {
    present,
    absent,   ///< `id` is the TXID of its deletion, or 0
    unknown,  ///< it existed, but the primary could not back it up
    lost,     ///< a verification has found that its objects are missing or corrupt
  };
  std::uint64_t id = 0;  ///< a TXID of the backup, or a Tree::identity()
  State state = State::absent;

  bool has_content() const { return state == State::present || state == State::lost; }
  bool operator==(const Version&) const = default;
};
/// By the name of the database. The empty name stands for the ordinary files.
using Versions = std::map<std::string, Version>;

/// Which versions of one database, or of the files, the maintenance must keep. By default, all of them.
struct Needs {
  std::set<std::uint64_t> points{};   ///< those of all restore points
  std::set<std::uint64_t> lasting{};  ///< those of them that will stay for longer than a few minutes
  std::set<std::uint64_t> lost{};     ///< those of them that are known to be lost
  std::uint64_t known = 0;            ///< restore points that are unknown here may need any later version
  std::uint64_t thinnable = 0;        ///< up to this version, the points have been thinned out
  std::uint64_t oldest = 0;           ///< the continuous period begins with it; before it, only `points` stay
  bool is_oldest_deleted = false;
  std::int64_t retention_ms = 0;                     ///< the continuous period; 0 if no object may be deleted
  std::map<std::uint64_t, std::int64_t> since_ms{};  ///< by version: the progress of its first point
  std::int64_t progress_ms = 0;                      ///< now
  std::uint64_t unlisted =
      UINT64_MAX;  ///< from this version on, readers may find the points only by their marks

  /// The progress since the backup has reached `version`; the highest value if no point has any version.
  std::int64_t age_ms(std::uint64_t version) const {
    const auto first = since_ms.lower_bound(version);
    return since_ms.empty() ? INT64_MAX : first == since_ms.end() ? 0 : progress_ms - first->second;
  }
};

/// Does no I/O, and reads no clock. Value type.
struct History {
  /// The versions of one name, each by the number of the first point that has it.
  using Track = boost::container::flat_map<std::uint64_t, Version>;

  std::uint64_t cluster = 0;  ///< of the last writer
  std::uint64_t epoch = 0;
  /// How long primaries have been writing this backup, by their monotonic clocks. Only this makes points
  /// expire.
  std::int64_t progress_ms = 0;
  Retention retention = kDefaultRetention;
  /// A point stays for `every_upload_ms`, and the last one of each `interval_ms` for `every_interval_ms`.
  std::int64_t every_upload_ms = 0;
  std::int64_t interval_ms = 1;
  std::int64_t every_interval_ms = 0;
  /// An older version of Sluice, or Litestream, has written objects before the first point, and they remain.
  bool follows_older_backup = false;
  /// An upload counts only with its point. False with `sync: backup`, where an upload confirms its commits.
  bool counts_only_points = false;
  std::uint64_t verifications = 0;
  std::int64_t verification_began_ms = 0;   ///< of the last one, by the wall clock
  std::int64_t loss_found_at_ms = 0;        ///< the progress at which a point was last found to be lost
  std::uint64_t stored_bytes = 0;           ///< of all objects, at the last verification
  std::set<std::string> damaged_objects{};  ///< their keys
  /// Not stored. If the store has lost the newest list, so that this is an older one, it says so.
  std::string damage{};
  std::vector<RestorePoint> points{};     ///< in their order
  std::map<std::string, Track> tracks{};  ///< by the names of Versions
  /// Describes the last version of most databases, so that a reader needs no request for an idle one.
  Heads heads{};
  /// Its next uploads may be restore points by themselves (Origin::mark). read_history() appends those.
  std::string busy_database{};
  ApplicationVersion application{};  ///< at the last point
  std::vector<Update> updates{};     ///< the last three, the oldest first

  /// Appends a point with the state `all`, and sets its number. Does nothing if the last point is
  /// the same, or if `all` has an older version than that point. Returns true if it has appended.
  /// If `record` has another version of the application, the point before becomes that of an update.
  bool add(RestorePoint point, const Versions& all, const VersionRecord& record = {});
  /// Removes the points that the retention no longer keeps, and the versions that only they had.
  void thin_out();

  /// The point for a restore to `time_ms`; nullptr if the history begins later. `now_ms` helps to recognise
  /// the labels of a clock that was ahead. Errc::invalid_argument if a wrong clock has left a choice.
  Result<const RestorePoint*> find(std::int64_t time_ms, std::int64_t now_ms) const;
  const RestorePoint* find(const std::string& name) const;
  /// nullptr if a damaged list has lost it.
  const RestorePoint* find(const Update& update) const;
  /// The last point that was a state of a primary; nullptr if there is none.
  const RestorePoint* latest() const;
  /// The first point of the continuous period. There must be one.
  const RestorePoint& oldest_continuous() const;
  /// Leaves out the names that are absent.
  Versions versions_at(const RestorePoint& point) const;
  Version version_at(const RestorePoint& point, const std::string& name) const;
  /// True if `point`, an element of `points`, will stay for longer than a few minutes whatever follows it.
  bool is_lasting(const RestorePoint& point) const;
  bool is_lost(const RestorePoint& point) const;
  Needs needs(const std::string& name) const;
};

/// Where a History is stored: a complete list, and an object with the points that have been added since.
struct HistoryPlace {
  std::uint64_t sequence = 0;        ///< of the complete list; 0 if there is none
  std::uint64_t first_recent = 0;    ///< the number of the first point that the complete list lacks
  std::uint64_t last_listed = 0;     ///< the number of the last point in either object
  std::uint64_t complete_bytes = 0;  ///< as it was written
  std::uint64_t recent_bytes = 0;    ///< of all writes of the recent points since then
};

/// Spares a reader that polls the download of the complete list, which never changes.
struct HistoryCache {
  ObjectInfo object{};
  History list{};
};

// These functions block on the store.

/// Empty if the backup has none. If the latest list is damaged, it reads the one before. Errc::corrupt if
/// that fails too.
Result<History> read_history(ObjectStore& store, HistoryPlace* place = nullptr,
                             HistoryCache* cache = nullptr);
/// The sequence number of the latest complete list, or 0. Takes one request.
Result<std::uint64_t> latest_history(ObjectStore& store);
/// Writes the next complete list, and advances `place`. Errc::exists if another writer was faster.
Result<void> write_complete_history(ObjectStore& store, const History& history, HistoryPlace& place);
/// Replaces the object with the recent points.
Result<void> write_recent_history(ObjectStore& store, const History& history, HistoryPlace& place);

}  // namespace sluice::backup
