#include "backup/archive/restore_point.h"

namespace sluice::backup {
namespace {

// Offsets in the header's reserved bytes.
constexpr std::size_t kVersionAt = 0;
constexpr std::size_t kKindAt = 1;
constexpr std::size_t kModeAt = 2;
constexpr std::size_t kEpochAt = 4;
constexpr std::size_t kChecksumAt = 12;
constexpr std::byte kVersion{2};
/// The WAL size holds the identity, and above it the id of the epoch.
constexpr int kIdentityBits = 31;

}  // namespace

Result<RestorePoint> RestorePoint::from_header(const ltx::Header& header) {
  RestorePoint point{header.max_txid, header.timestamp_ms, header.page_size, header.commit, std::nullopt};
  if (all_zero(header.reserved)) return point;
  const std::byte* const reserved = header.reserved.data();
  const auto kind = static_cast<PointKind>(reserved[kKindAt]);
  if (reserved[kVersionAt] != kVersion || kind > PointKind::deletion)
    return make_error(Errc::unsupported, "it is damaged, or was written by another version of Sluice");
  point.origin =
      Origin{header.node_id,
             Epoch(load_be<std::uint64_t>(reserved + kEpochAt)),
             static_cast<std::uint32_t>(header.wal_size >> kIdentityBits),
             Txid(static_cast<std::uint64_t>(header.wal_offset)),
             Checksum(load_be<std::uint64_t>(reserved + kChecksumAt)),
             {header.wal_salt1, header.wal_salt2, load_be<std::uint16_t>(reserved + kModeAt) & 0777u,
              DatabaseId(static_cast<std::uint32_t>(header.wal_size) & kMaxDatabaseId)},
             kind};
  return point;
}

// Litestream 0.5.10 cannot restore an object that has LTX's own database checksums.
ltx::Header RestorePoint::to_header(Txid min_txid) const {
  ltx::Header header;
  header.flags = ltx::kFlagNoChecksum;
  header.page_size = page_size;
  header.commit = pages;
  header.min_txid = min_txid;
  header.max_txid = txid;
  header.timestamp_ms = timestamp_ms;
  if (!origin) return header;
  header.node_id = origin->cluster;
  header.wal_offset = static_cast<std::int64_t>(origin->log_txid.value());
  header.wal_size = (std::int64_t{origin->epoch_id} << kIdentityBits) | origin->attributes.identity.value();
  header.wal_salt1 = origin->attributes.uid;
  header.wal_salt2 = origin->attributes.gid;
  std::byte* const reserved = header.reserved.data();
  reserved[kVersionAt] = kVersion;
  reserved[kKindAt] = static_cast<std::byte>(origin->kind);
  store_be(reserved + kModeAt, static_cast<std::uint16_t>(origin->attributes.mode));
  store_be(reserved + kEpochAt, origin->epoch.value());
  store_be(reserved + kChecksumAt, origin->checksum.value());
  return header;
}

}  // namespace sluice::backup
