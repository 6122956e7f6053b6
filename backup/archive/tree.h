// The state of a mount's ordinary files, directories and symbolic links at one time in a backup (decisions
// 0030 and 0047). backup/archive/point.h explains the terms.
#pragma once

#include <set>

#include "backup/archive/inventory.h"
#include "backup/archive/point.h"
#include "base/function_ref.h"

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
  /// If set, apply() adds the digest of each content that gets a new place.
  std::optional<std::vector<storage::Digest>> added{};

  /// Identifies the point in the record of a recovery, and in an Inventory. It grows with each point.
  Checksum identity() const { return Checksum(point_number(generation, points)); }
  /// Applies the changes of the next point, up to `time_ms`.
  void apply(Point point, std::int64_t time_ms = kLatestTree);
  /// One complete point with this state. It leaves out the files whose content is not listed. It takes the
  /// entries, because a copy can be large.
  Points to_complete_point() &&;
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
/// Calls `visit` with each state whose Tree::identity() is among `versions`, in order. Tree::added has the
/// contents that are new since the previous call. It skips the states that cannot be read.
Result<void> visit_tree_versions(ObjectStore& store, const std::set<std::uint64_t>& versions,
                                 FunctionRef<Result<void>(Tree&)> visit);
/// Makes `tree` the state with this Tree::identity(), or sets Tree::damage. If `tree` is an earlier state of
/// the same backup, it usually reads only the points in between.
Result<void> read_tree_version(ObjectStore& store, std::uint64_t version, Tree& tree);
/// Reads only `object`, which is_complete(). Errc::corrupt.
Result<Tree> read_complete_point(ObjectStore& store, const PointObject& object);

}  // namespace sluice::backup
