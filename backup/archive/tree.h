// The state of a mount's ordinary files, directories and symbolic links at one time in a backup (decisions
// 0030 and 0047). backup/archive/point.h explains the terms.
#pragma once

#include "backup/archive/inventory.h"
#include "backup/archive/point.h"

namespace sluice::backup {

using Contents = std::map<storage::Digest, Extents>;

inline constexpr std::int64_t kLatestTree = INT64_MAX;

/// The state after a point, or at a time within it.
struct Tree {
  std::uint64_t generation = 0;  ///< 0 if the store has no point
  std::uint64_t points = 0;      ///< of that generation
  TreeOrigin origin{};
  storage::ManifestEntries entries{};                ///< without databases
  Contents contents{};                               ///< of those entries
  std::map<storage::Digest, std::size_t> holders{};  ///< the number of entries with each content
  EmbeddedPacks embedded{};
  std::optional<Error> damage{};  ///< a later point is missing or corrupt
  // These two show whether another backup has taken the place of this one.
  PointObject first_read{};
  ObjectInfo last_read{};

  bool lacks_later_changes = false;  ///< of its last point
  Modifications modifications{};

  /// Identifies the point in the record of a recovery, and in an Inventory. It grows with each point.
  Checksum identity() const { return Checksum(point_number(generation, points)); }
  /// Applies the changes of the next point, up to `time_ms`.
  void apply(const Point& point, std::int64_t time_ms = kLatestTree);
  /// One complete point with this state. It leaves out the files whose content is not listed.
  Points to_complete_point() const;
  /// The number of bytes that the files use in each pack.
  std::map<PackId, std::uint64_t> used_packs() const;
};

/// The writer of the latest point, without reading the tree; nullopt if there is none.
Result<std::optional<TreeOrigin>> read_latest_origin(ObjectStore& store);

/// The time of the oldest state among the `listed` objects; 0 if there is none that can be read.
Result<std::int64_t> read_oldest_time(ObjectStore& store, const PointObjects& listed);

/// Makes `tree` the state at `time_ms`, and reads only the points that it lacks. It is empty if the backup
/// began later. Sets Tree::damage if it has to stop at an earlier state, also because the points do not reach
/// the end that `inventory` records. Errc::position if retention has removed that time.
Result<void> read_tree(ObjectStore& store, std::int64_t time_ms, Tree& tree, const Inventory& inventory = {});
/// Reads only `object`, which is_complete(). Errc::corrupt.
Result<Tree> read_complete_point(ObjectStore& store, const PointObject& object);

}  // namespace sluice::backup
