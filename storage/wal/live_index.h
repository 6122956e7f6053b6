// The applier's interface to a live database's wal-index (-shm). With passthrough, WalIndexMap maps the
// backing file. On the plain path, RemoteWalIndex has another process map the mount (decision 0006).
#pragma once

#include <cstdint>
#include <memory>
#include <span>

#include "base/errors.h"
#include "storage/sqlite/wal_index.h"
#include "storage/wal/index_blocks.h"
#include "storage/wal/live_files.h"

namespace sluice::storage {

class WalIndexProcess;

/// A word of the checkpoint info.
enum class IndexWord : std::uint32_t {
  read_mark0,
  read_mark1,
  read_mark2,
  read_mark3,
  read_mark4,
  backfilled,
  backfill_attempted
};
struct IndexStore {
  IndexWord word{};
  std::uint32_t value = 0;
};

/// Only the applier thread may publish; other calls may run concurrently. After an error the index may lack
/// the failed update, but readers never see a partial one.
class LiveIndex {
 public:
  /// `helper` is needed unless -shm is passthrough; it outlives the index. `files` have -wal and -shm open.
  static Result<std::unique_ptr<LiveIndex>> create(LiveFiles& files, WalIndexProcess* helper);
  virtual ~LiveIndex() = default;

  /// Allocates and maps the header's block and the blocks up to `last_frame`. Grows the file with a FUSE
  /// request, so do not hold the commit lock. Returns Errc::no_space here, so that later stores cannot fail.
  virtual Result<void> reserve(std::uint32_t last_frame) = 0;
  /// Rereads the index after another process has added frames.
  virtual Result<void> reload() = 0;

  virtual Result<sqlite::HeaderState> read_header(sqlite::WalIndexHeader& out) const = 0;
  virtual Result<sqlite::CheckpointInfo> checkpoint_info() const = 0;

  /// In order: indexes `pages` as the reserved frames first, first + 1, …, publishes `header`, then applies
  /// `stores`.
  virtual Result<void> publish(std::uint32_t first, std::span<const std::uint32_t> pages,
                               const sqlite::WalIndexHeader& header, std::span<const IndexStore> stores) = 0;
  virtual Result<void> store(std::span<const IndexStore> stores) = 0;
  /// Invalidates the header. Requires all wal-index locks.
  virtual Result<void> erase_header() = 0;

  std::uint32_t page_of(std::uint32_t frame) const { return blocks_.page_of(frame); }
  std::uint32_t find(Pgno pgno, std::uint32_t mx_frame) const { return blocks_.find(pgno, mx_frame); }

 protected:
  explicit LiveIndex(LiveFiles& files) : files_(files) {}
  /// Grows the file to hold `blocks` blocks, and allocates those from `from` on.
  Result<void> grow(std::size_t from, std::size_t blocks) const;

  LiveFiles& files_;
  IndexBlocks blocks_;  ///< the mapped file, or a private copy of it
};

inline std::size_t blocks_for(std::uint32_t last_frame) {
  return sqlite::block_of(last_frame == 0 ? 1 : last_frame) + std::size_t{1};
}
/// Implement publish(), store() and erase_header() on mapped blocks. Block 0 must be mapped.
Result<void> publish_in(IndexBlocks& blocks, std::uint32_t first, std::span<const std::uint32_t> pages,
                        const sqlite::WalIndexHeader& header, std::span<const IndexStore> stores);
void store_in(IndexBlocks& blocks, std::span<const IndexStore> stores);
void erase_header_in(IndexBlocks& blocks);

}  // namespace sluice::storage
