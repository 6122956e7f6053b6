// Detects the WAL write that completes a transaction, before readers can see the transaction.
#pragma once

#include <atomic>

#include "base/os.h"
#include "storage/sqlite/wal_format.h"

namespace sluice::sqlite {

/// Follows the writes to one WAL. It must see all writes of a transaction in order, except that it can start
/// in the middle of one, and may see a write twice in a row. Different threads may call it in turn.
class CommitDetector {
 public:
  /// Returns the number of the commit frame that writing `data` at `offset` would complete, or 0. Call it
  /// before the write. SQLite writes a frame's header and page separately, and the kernel may split either at
  /// a page cache boundary. A transaction that has spilled rewrites its frame headers at commit.
  /// Errc::unsupported if SQLite may publish the transaction without that rewrite (the savepoint bug, see
  /// docs/internals/formats.md). The caller must then fail the write, because it can be SQLite's last one.
  Result<std::uint32_t> commit_ended_by(const File& wal, std::uint64_t offset, ByteView data);

 private:
  void note_write(std::uint32_t frame, std::size_t begin, ByteView data);

  std::atomic<std::uint32_t> last_header_{0};  ///< the frame of the latest header write
  /// If SQLite rewrites frame headers at the commit, it starts at this frame or an earlier one.
  std::atomic<std::uint32_t> rewrite_bound_{UINT32_MAX};
};

}  // namespace sluice::sqlite
