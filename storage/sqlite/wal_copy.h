// Finds and copies the committed frames of a WAL that has no writers left (wal.c walIndexRecover, walFrames).
// SQLite's recovery accepts every frame of the copy.
#pragma once

#include "storage/sqlite/wal_index.h"
#include "storage/sqlite/wal_reader.h"

namespace sluice::sqlite {

struct WalCut {
  bool empty = true;  ///< no WAL header: SQLite sees no frames
  WalHeader header;
  bool index_counts = false;    ///< the wal-index matches this WAL and its last frame exists
  std::uint32_t published = 0;  ///< the wal-index's mxFrame, if index_counts
  /// The last commit frame at or after `published` that recovery would find, starting from there.
  std::uint32_t complete = 0;
};

/// `index`: a valid wal-index header, or nullptr.
Result<WalCut> find_committed(const File& wal, const WalIndexHeader* index);

/// Verifies and copies the header and frames 1…`frames` to the empty file `to`. Recomputes salts and
/// checksums from the first FrameHeader::zero_salt frame onwards. Errc::corrupt if a frame is damaged.
Result<void> copy_committed(const File& wal, const WalHeader& header, std::uint32_t frames, File& to);

}  // namespace sluice::sqlite
