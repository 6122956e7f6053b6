// The history of a mount's ordinary files, directories and symbolic links in a backup (decision 0030). The
// layout is in docs/internals/formats.md.
//
// A *point* is one object with a manifest update. The first point of a *generation* is complete, and each
// later one has the changes since its predecessor. The content of the files is in *packs*.
#pragma once

#include <optional>

#include "backup/archive/inventory.h"
#include "backup/store/object_store.h"
#include "storage/lineage.h"
#include "storage/tree/content/byte_ranges.h"
#include "storage/tree/manifest/manifest_format.h"

namespace sluice::backup {

struct PackId {
  std::uint64_t generation = 0;  ///< of the first point that can refer to it
  std::uint64_t random = 0;
  auto operator<=>(const PackId&) const = default;
  std::string key() const;
};
/// A range of a file that a pack has.
struct Extent {
  std::uint64_t position = 0;  ///< in the file
  std::uint64_t length = 0;
  PackId pack{};
  std::uint64_t offset = 0;  ///< in the pack

  storage::ByteRange range() const { return {position, position + length}; }
  bool operator==(const Extent&) const = default;
};
/// In the order of their positions. The other bytes of the file are zeros.
using Extents = std::vector<Extent>;
using Contents = std::map<storage::Digest, Extents>;

/// The parts of `extents` that lie within `range`.
Extents slice(const Extents& extents, storage::ByteRange range);

/// The writer of a point.
struct TreeOrigin {
  std::int64_t time_ms = 0;  ///< of the point's first change; in a Tree, of the last change that it has
  std::uint64_t cluster = 0;
  Epoch epoch;
  std::uint32_t epoch_id = 0;  ///< see storage::LineageEpoch
  std::uint64_t sequence = 0;  ///< of that primary's manifest

  /// The part of its writer's lineage that the point records, for storage::compare().
  storage::Lineage lineage() const { return {cluster, {{epoch, epoch_id}}}; }
};

/// The time of each change in a point, by path. A change without an entry has the time of the point.
using ChangeTimes = std::map<std::string, std::int64_t>;

/// The state after a point, or at a time within it.
struct Tree {
  std::uint64_t generation = 0;  ///< 0 if the store has no point
  std::uint64_t points = 0;      ///< read of that generation
  std::int64_t began_ms = 0;     ///< the time of its first point
  TreeOrigin origin{};
  storage::ManifestEntries entries{};  ///< without databases
  Contents contents{};                 ///< of at least those entries
  std::optional<Error> damage{};       ///< a later point is missing or corrupt
  ObjectInfo last_read{};              ///< shows whether another backup has taken the place of this one

  bool lacks_later_changes = false;  ///< of its last point

  /// Identifies the point in the record of a recovery, and in an Inventory. It grows with each point.
  Checksum identity() const { return Checksum(generation << 32 | points); }
  /// Applies the changes of the next point, up to `time_ms`.
  void apply(const TreeOrigin& writer, const storage::ManifestUpdate& update, const ChangeTimes& times = {},
             std::int64_t time_ms = INT64_MAX);
};

inline constexpr std::int64_t kLatestTree = INT64_MAX;

/// The generations in ascending order.
Result<std::vector<std::uint64_t>> list_generations(ObjectStore& store);
std::string generation_directory(std::uint64_t generation);
/// The writer of a generation's first point.
Result<TreeOrigin> read_first_origin(ObjectStore& store, std::uint64_t generation);
/// The writer of the latest point, without reading the tree; nullopt if there is none.
Result<std::optional<TreeOrigin>> read_latest_origin(ObjectStore& store);
/// The size of each pack.
Result<std::map<PackId, std::uint64_t>> list_packs(ObjectStore& store);

/// Makes `tree` the state at `time_ms`, and reads only the points that it lacks. It is empty if the backup
/// began later. Sets Tree::damage if it has to stop at an earlier state, also because the points do not reach
/// the end that `inventory` records. Errc::position if retention has removed that time.
Result<void> read_tree(ObjectStore& store, std::int64_t time_ms, Tree& tree, const Inventory& inventory = {});
/// Reads only the first point of `generation`.
Result<Tree> read_first_point(ObjectStore& store, std::uint64_t generation);
/// Creates the point `index` of `generation`, with the extents of its files from `before`, which has the
/// entries of the previous point. Errc::exists if another writer has.
Result<void> write_point(ObjectStore& store, std::uint64_t generation, std::uint64_t index,
                         const TreeOrigin& origin, const storage::ManifestUpdate& update, const Tree& before,
                         const ChangeTimes& times = {});

}  // namespace sluice::backup
