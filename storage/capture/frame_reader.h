#pragma once

#include <optional>
#include <vector>

#include "storage/capture/database_files.h"
#include "storage/capture/wal_cursor.h"
#include "storage/sqlite/wal_reader.h"

namespace sluice::storage {

/// The pages written by a range of WAL frames that ends with a commit.
struct FrameSet {
  struct Entry {
    std::uint32_t pgno;
    std::uint32_t frame;
  };
  std::vector<Entry> entries;  ///< the newest frame of each page, ascending by page
  std::uint32_t commit = 0;    ///< database size in pages after the last frame
  sqlite::WalPosition end;

  /// Sorts `entries` and drops superseded frames.
  void normalize();
  const Entry* find(Pgno pgno) const;
};

/// Returns nullopt if the WAL ends before the end of the frame's header.
Result<std::optional<sqlite::FrameHeader>> read_frame_header(const File& wal, std::uint32_t page_size,
                                                             std::uint32_t frame);
/// True if `frame` exists and has the salts of `header`.
Result<bool> has_frame(const File& wal, const sqlite::WalHeader& header, std::uint32_t frame);
/// Follows the checksum chain from `start`, as SQLite's recovery would. Fills `frames` if it is given.
Result<sqlite::WalScan> scan_chain(const File& wal, const sqlite::WalHeader& header,
                                   const sqlite::WalPosition& start, FrameSet* frames = nullptr);
/// Returns the last commit in the WAL, even if it is unpublished, or nullopt if that cannot be determined.
/// `known` is an earlier commit at which the search starts without a shared wal-index. Thread-safe.
std::optional<sqlite::WalPosition> last_commit_in_wal(const DatabaseFiles& files,
                                                      const sqlite::WalPosition& known);

/// Reads and verifies frames of the cursor's generation. The batch holds the frames of the next change set.
/// Needs the commit lock and an open WAL.
class FrameReader {
 public:
  /// A batch over `buffer_bytes` is not kept in memory, and batch_page() reads it again.
  FrameReader(const DatabaseFiles& files, WalCursor& cursor, CaptureCounters& counters,
              std::uint64_t buffer_bytes)
      : files_(files), cursor_(cursor), counters_(counters), buffer_bytes_(buffer_bytes) {}

  Result<std::optional<sqlite::FrameHeader>> header(std::uint32_t frame) const;
  Result<bool> is_unsalted(std::uint32_t frame) const;
  /// Reads the page in `frame`. Returns false if a newer generation has overwritten the frame.
  Result<bool> try_read_page(std::uint32_t frame, ByteSpan out) const;
  /// Like try_read_page(), but an overwritten frame is Errc::corrupt.
  Result<ByteView> read_page(std::uint32_t frame, ByteSpan out) const;

  const FrameSet& batch() const { return batch_; }
  /// Returns an empty batch for the caller to fill.
  FrameSet& new_batch();
  /// Makes the frames after the cursor, up to `last`, the batch. Errc::corrupt unless they form a valid chain
  /// that ends with a commit frame whose checksum is `expected`.
  Result<void> read_batch(std::uint32_t last, sqlite::WalChecksum expected);
  /// Returns the page of batch().entries[index]. It stays valid until the next call.
  Result<ByteView> batch_page(std::size_t index);

 private:
  Result<bool> read_checked(std::uint32_t frame, std::size_t skip, ByteSpan out) const;
  Result<bool> verify(const std::byte* frame, std::uint32_t number, sqlite::WalChecksum& running);
  Error anomaly(std::string message) const;
  std::size_t frame_size() const { return cursor_.header().page_size + sqlite::kWalFrameHeaderSize; }

  const DatabaseFiles& files_;
  WalCursor& cursor_;
  CaptureCounters& counters_;
  const std::uint64_t buffer_bytes_;
  FrameSet batch_;
  Bytes buffer_;  ///< holds buffered_ consecutive frames, starting at first_buffered_
  std::uint32_t first_buffered_ = 0;
  std::uint32_t buffered_ = 0;
};

}  // namespace sluice::storage
