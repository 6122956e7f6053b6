#pragma once

#include "storage/capture/format_tracker.h"
#include "storage/capture/frame_reader.h"
#include "storage/database.h"

namespace sluice::storage {

/// Reads pages as of the cursor's position, from the WAL or the database file. Needs the commit lock.
class PageReader {
 public:
  PageReader(Database& database, const DatabaseFiles& files, WalCursor& cursor, const FrameReader& frames,
             FormatTracker& format)
      : database_(database), files_(files), cursor_(cursor), frames_(frames), format_(format) {}

  /// Reads a page as SQLite's pager would. Backfilled pages come from the file, which may have shrunk since.
  Result<ByteView> read(Pgno pgno, ByteSpan out);
  /// Reads a page as of the end of the change log, which includes `pending` unless that is nullptr.
  /// Errc::corrupt: it does not match its recorded checksum. Errc::busy: `pending` has been overwritten.
  Result<void> read_verified(Pgno pgno, const FrameSet* pending, ByteSpan out);
  /// True if checksums prove that the WAL, up to the cursor, holds the captured pages.
  Result<bool> wal_matches_log();
  /// Returns a page from the WAL as a checkpoint will write it (storage/sqlite/checksum_vfs.h). The result is
  /// `page` or `buffer`, which may be the same memory.
  Result<ByteView> as_backfilled(ByteView page, ByteSpan buffer);
  void drop_read_ahead() { Bytes().swap(read_ahead_); }

 private:
  Result<void> extend_overlay(bool use_index);
  Result<bool> as_logged(Pgno pgno, Checksum known, ByteSpan page);
  bool read_sequential(Pgno pgno, Checksum known, ByteSpan out);

  Database& database_;
  const DatabaseFiles& files_;
  WalCursor& cursor_;
  const FrameReader& frames_;
  FormatTracker& format_;
  Bytes read_ahead_;  ///< pages of the database file, starting at first_ahead_
  std::uint32_t first_ahead_ = 0;
  std::uint32_t last_read_ = 0;
};

}  // namespace sluice::storage
