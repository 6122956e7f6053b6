// The description of a database's state that each object of a backup carries in its LTX header
// (docs/internals/formats.md).
#pragma once

#include <map>
#include <optional>
#include <string>

#include "storage/lineage.h"
#include "storage/ltx/format.h"
#include "storage/tree/manifest/manifest_format.h"

namespace sluice::backup {

/// The permissions of one database. Other databases may have had its name before.
struct Attributes {
  std::uint32_t uid = 0;
  std::uint32_t gid = 0;
  std::uint32_t mode = 0;  ///< permission bits
  DatabaseId identity{};
  bool operator==(const Attributes&) const = default;
};

inline storage::ManifestEntry database_entry(const Attributes& attributes) {
  return {storage::EntryType::database, attributes.uid, attributes.gid, attributes.mode};
}

enum class PointKind : std::uint8_t {
  change,
  pinned,    ///< compaction keeps the point
  deletion,  ///< the database was deleted; the point has its last content, and compaction keeps it
};

/// Tells a restore point from its neighbours, in the three bytes that a header has left. Never 0.
constexpr std::uint32_t mark_of_point(std::uint64_t number) {
  return static_cast<std::uint32_t>(number % 0xffffff) + 1;
}

/// The fields that Sluice adds to Litestream's.
struct Origin {
  static constexpr Epoch kHighestEpoch{UINT32_MAX};

  std::uint64_t cluster = 0;
  Epoch epoch;                 ///< of the primary that uploaded the point
  std::uint32_t epoch_id = 0;  ///< see storage::LineageEpoch
  Txid log_txid;               ///< the point's TXID in that primary's change log; at least 1
  Checksum checksum;           ///< of the point's pages
  Attributes attributes;
  PointKind kind = PointKind::change;
  /// If not 0, the upload is a restore point by itself: the one with this mark_of_point().
  std::uint32_t mark = 0;

  /// The part of its writer's lineage that the point records, for storage::compare().
  storage::Lineage lineage() const { return {cluster, {{epoch, epoch_id}}}; }
};

struct DatabasePoint {
  Txid txid;  ///< in the backup's own sequence, which has one number for each upload
  std::int64_t timestamp_ms = 0;
  std::uint32_t page_size = 0;
  std::uint32_t pages = 0;
  std::optional<Origin> origin;  ///< nullopt if Litestream wrote the object

  /// Errc::corrupt if the header is damaged. Errc::unsupported if a later version of Sluice wrote it.
  static Result<DatabasePoint> from_header(const ltx::Header& header);
  /// The header of an object that leads from before `min_txid` to this point.
  ltx::Header to_header(Txid min_txid) const;

  PointKind kind() const { return origin ? origin->kind : PointKind::change; }
  bool is_deletion() const { return kind() == PointKind::deletion; }
  /// True for the deletion of a database that a primary lacked. No application has asked for it.
  bool is_loss() const { return is_deletion() && origin->log_txid == Txid(1); }
  std::uint64_t size_bytes() const { return std::uint64_t{page_size} * pages; }
};

/// The last upload of each database, by its name.
using Heads = std::map<std::string, DatabasePoint>;

}  // namespace sluice::backup
