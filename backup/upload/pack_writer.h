#pragma once

#include "backup/archive/point.h"

namespace sluice::backup {

/// Writes the content of ordinary files, many of them into one pack. Not thread-safe.
class PackWriter {
 public:
  /// `first_use` is the point_number() of the first point that can refer to the packs. If `embedded` is set,
  /// it receives them instead of the store. The references outlive the writer.
  PackWriter(ObjectStore& remote, std::uint64_t first_use, std::int64_t now_ms,
             EmbeddedPacks* embedded = nullptr)
      : remote_(remote), now_ms_(now_ms), embedded_(embedded), pack_{first_use, next_random()} {}

  /// If set, it runs just before a pack is stored, with the number of its bytes. Its error fails the pack.
  std::function<Result<void>(const PackId&, std::uint64_t bytes)> before_storing;

  /// Appends the bytes that a file has at `position`, and adds their place to `extents`.
  Result<void> write(std::uint64_t position, ByteView bytes, Extents& extents);
  /// The pack that is not stored yet.
  const PackId& current() const { return pack_; }
  /// Stores the current pack.
  Result<void> finish();

 private:
  static std::uint64_t next_random() { return PackId::kCrcMark << 32 | (random_u64() & UINT32_MAX); }

  ObjectStore& remote_;
  const std::int64_t now_ms_;
  EmbeddedPacks* const embedded_;
  std::unique_ptr<ObjectWriter> writer_;  ///< of pack_
  PackId pack_;
  std::uint64_t pack_bytes_ = 0;
  std::uint64_t crc_ = 0;
};

}  // namespace sluice::backup
