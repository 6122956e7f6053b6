#include "backup/archive/database_point.h"

#include <algorithm>

#include "storage/ltx/checksum.h"

namespace sluice::backup {
namespace {

// Offsets in the header's reserved bytes.
constexpr std::size_t kVersionAt = 0;  // one byte, followed by the three of the mark
constexpr std::size_t kModeAt = 4;     // with the kind above the permission bits
constexpr std::size_t kHashAt = 6;
constexpr std::size_t kEpochAt = 8;
constexpr std::size_t kChecksumAt = 12;

constexpr std::byte kVersion{4};
constexpr std::byte kFormerVersion{3};  ///< only read; it has the same fields
constexpr int kKindShift = 12;
/// The WAL size holds the identity, and above it the id of the epoch.
constexpr int kIdentityBits = 31;

/// A restore chooses its objects by their headers alone, which the file checksum would cover too late. Every
/// later version must keep this field, because it tells a new version from a damaged one.
std::uint16_t header_hash(ltx::Header header) {
  store_be<std::uint16_t>(header.reserved.data() + kHashAt, 0);
  std::array<std::byte, ltx::kHeaderSize> bytes{};
  ltx::write_header(header, bytes);
  return static_cast<std::uint16_t>(ltx::hash64(bytes));
}

}  // namespace

Result<DatabasePoint> DatabasePoint::from_header(const ltx::Header& header) {
  DatabasePoint point{header.max_txid, header.timestamp_ms, header.page_size, header.commit, std::nullopt};
  if (all_zero(header.reserved)) return point;
  const std::byte* const reserved = header.reserved.data();
  if (load_be<std::uint16_t>(reserved + kHashAt) != header_hash(header))
    return make_error(Errc::corrupt, "its header is damaged");
  const std::byte version = reserved[kVersionAt];
  const auto kind_and_mode = load_be<std::uint16_t>(reserved + kModeAt);
  const auto kind = static_cast<PointKind>(kind_and_mode >> kKindShift);
  if ((version != kVersion && version != kFormerVersion) || kind > PointKind::deletion)
    return make_error(Errc::unsupported, "a later version of Sluice has written it; upgrade this one");
  point.origin = Origin{header.node_id,
                        Epoch(load_be<std::uint32_t>(reserved + kEpochAt)),
                        static_cast<std::uint32_t>(header.wal_size >> kIdentityBits),
                        Txid(static_cast<std::uint64_t>(header.wal_offset)),
                        Checksum(load_be<std::uint64_t>(reserved + kChecksumAt)),
                        {header.wal_salt1, header.wal_salt2, kind_and_mode & 0777u,
                         DatabaseId(static_cast<std::uint32_t>(header.wal_size) & kMaxDatabaseId)},
                        kind,
                        load_be<std::uint32_t>(reserved + kVersionAt) & 0xffffff};
  return point;
}

// Litestream 0.5.10 cannot restore an object that has LTX's own database checksums.
ltx::Header DatabasePoint::to_header(Txid min_txid) const {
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
  store_be(reserved + kVersionAt, origin->mark);
  reserved[kVersionAt] = kVersion;
  store_be(reserved + kModeAt, static_cast<std::uint16_t>(static_cast<unsigned>(origin->kind) << kKindShift |
                                                          (origin->attributes.mode & 0777u)));
  store_be(reserved + kEpochAt, static_cast<std::uint32_t>(origin->epoch.value()));
  store_be(reserved + kChecksumAt, origin->checksum.value());
  store_be(reserved + kHashAt, header_hash(header));
  return header;
}

}  // namespace sluice::backup
