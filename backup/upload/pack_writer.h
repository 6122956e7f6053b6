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
      : remote_(remote), now_ms_(now_ms), embedded_(embedded), pack_{first_use, random_u64()} {}

  /// Appends the bytes that a file has at `position`, and adds their place to `extents`.
  Result<void> write(std::uint64_t position, ByteView bytes, Extents& extents);
  /// True if `extents` need nothing of the pack that is still being written.
  bool has_stored(const Extents& extents) const;
  /// Stores the current pack.
  Result<void> finish();

 private:
  ObjectStore& remote_;
  const std::int64_t now_ms_;
  EmbeddedPacks* const embedded_;
  std::unique_ptr<ObjectWriter> writer_;  ///< of pack_
  PackId pack_;
  std::uint64_t pack_bytes_ = 0;
};

}  // namespace sluice::backup
