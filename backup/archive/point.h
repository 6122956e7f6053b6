// The objects that list a mount's ordinary files, directories and symbolic links in a backup. The layout is
// in docs/internals/formats.md.
//
// A *point* is one manifest update. The first point of a *generation* is complete, and each later one has the
// changes since its predecessor. The content of the files is in *packs*. A small pack is *embedded* in the
// object of its point, and any other is an object of its own.
#pragma once

#include <optional>

#include "backup/store/object_store.h"
#include "storage/lineage.h"
#include "storage/tree/content/byte_ranges.h"
#include "storage/tree/manifest/manifest_format.h"

namespace sluice::backup {

/// The place of a point in the backup's history. It grows with each point.
constexpr std::uint64_t point_number(std::uint64_t generation, std::uint64_t index) {
  return generation << 32 | index;
}

struct PackId {
  std::uint64_t number = 0;  ///< a point_number(), or a generation if version 0.1 wrote the pack
  std::uint64_t random = 0;
  auto operator<=>(const PackId&) const = default;
  std::string key() const;
  static std::optional<PackId> from_key(std::string_view key);
  /// The point_number() of the first point that can refer to it.
  std::uint64_t first_use() const { return number >> 32 != 0 ? number : point_number(number, 0); }
  /// True if its object ends with a CRC. Those of version 0.2 and earlier do not.
  bool has_crc() const { return random >> 32 == kCrcMark; }

  static constexpr std::uint64_t kCrcMark = 0x43524336;  // "CRC6"
};
using EmbeddedPacks = std::map<PackId, std::shared_ptr<Bytes>>;
inline constexpr std::uint64_t kMaxEmbeddedPackBytes = 256u << 10;

/// A range of a file that a pack has.
struct Extent {
  std::uint64_t position = 0;  ///< in the file
  std::uint64_t length = 0;
  PackId pack{};
  std::uint64_t offset = 0;  ///< in the pack

  storage::ByteRange range() const { return {position, position + length}; }
};
/// In the order of their positions. The other bytes of the file are zeros.
using Extents = std::vector<Extent>;

/// The parts of `extents` that lie within `range`.
Extents slice(const Extents& extents, storage::ByteRange range);

/// How a point describes the bytes of one file. An extent without a pack stands for the same range of `base`.
/// An upload thus never says where older bytes are, so that a snapshot can move them while uploads go on.
struct ListedContent {
  /// A file's content before the point. Zero stands for the file that had the same path.
  storage::Digest base{};
  Extents extents{};
};

/// The writer of a point.
struct TreeOrigin {
  std::int64_t time_ms = 0;  ///< of the point's first change; in a Tree, of the last change that it has
  std::uint64_t cluster = 0;
  Epoch epoch{};
  std::uint32_t epoch_id = 0;  ///< see storage::LineageEpoch
  std::uint64_t sequence = 0;  ///< of that primary's manifest

  /// The part of its writer's lineage that the point records, for storage::compare().
  storage::Lineage lineage() const { return {cluster, {{epoch, epoch_id}}}; }
};

/// The modification time of a directory or a database, which the manifest does not have.
struct Modification {
  std::int64_t time_ns = 0;  ///< since 1970
  Checksum checksum{};       ///< of a database at that time
  bool operator==(const Modification&) const = default;
};
using Modifications = std::map<std::string, Modification>;  ///< by path

struct Point {
  TreeOrigin origin{};
  storage::ManifestUpdate update{};
  std::map<std::string, ListedContent> contents{};  ///< by path, of each file that is not empty
  /// The time of each change, by path; only from version 0.2 and earlier. Others have the time of the point.
  std::map<std::string, std::int64_t> times{};
  /// Its writer did not write the previous point. Its own object stays after a merge, because it keeps the
  /// previous writer from taking the same index (I15).
  bool is_pinned = false;
  Modifications modifications{};  ///< the changed ones; an empty one removes its path
  std::uint64_t identity =
      0;  ///< only in the kinds `kept` and `unfinished`: the Tree::identity() that it belongs to
};

/// The content of a PointObject.
struct Points {
  std::vector<Point> points{};
  EmbeddedPacks packs{};
};

/// An object with the points `first` to `last` of a generation.
struct PointObject {
  enum class Kind {
    upload,    ///< one point
    merged,    ///< each of the points, unchanged
    snapshot,  ///< one complete point with the state after `last`, made from the state before `first`
    // These two are in generation 0, which has no points of its own.
    kept,        ///< the states that outlast the continuous period, each as the changes since the one before
    unfinished,  ///< what the packs of a running upload have of its files
  };
  std::uint64_t generation = 0;
  std::uint64_t first = 0;
  std::uint64_t last = 0;
  Kind kind = Kind::upload;
  ObjectInfo info{};  ///< set by a listing

  std::string key() const;
  /// True if reading can begin with it.
  bool is_complete() const { return kind == Kind::snapshot || (last == 0 && generation != 0); }
  bool operator==(const PointObject&) const = default;
};
/// Sorted by generation and then by `last`.
using PointObjects = std::vector<PointObject>;

// These functions block on the store.

/// The generations in ascending order.
Result<std::vector<std::uint64_t>> list_generations(ObjectStore& store);
/// The objects of `generation` that end at the index `from` or later.
Result<PointObjects> list_points(ObjectStore& store, std::uint64_t generation, std::uint64_t from = 0);
/// Without generation 0.
Result<PointObjects> list_all_points(ObjectStore& store);
/// The size of each pack that is an object.
Result<std::map<PackId, std::uint64_t>> list_packs(ObjectStore& store);

/// The fewest objects of one generation that have the points from the index `from` up to the first gap.
PointObjects plan_points(const PointObjects& listed, std::uint64_t from);
/// Errc::corrupt, with the object's name.
Error bad_object(const ObjectStore& store, const PointObject& object);
/// The writer of the object's last point. Errc::corrupt if the object is missing or corrupt.
Result<TreeOrigin> read_origin(ObjectStore& store, const PointObject& object);
/// Reads a listed object. Errc::corrupt likewise.
Result<Points> read_points(ObjectStore& store, const PointObject& object);
/// Errc::exists if another writer has created the object.
Result<void> write_points(ObjectStore& store, const PointObject& object, const Points& content);

}  // namespace sluice::backup
