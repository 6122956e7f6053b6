// Compresses the pages that a large transaction spills to the WAL before it commits. This shortens the
// capture, for which the next checkpoint waits. A block is used only if its checksum matches the committed
// page.
#pragma once

#include <atomic>
#include <cstdint>
#include <memory>
#include <unordered_map>
#include <vector>

#include "base/function_ref.h"
#include "base/mutex.h"
#include "base/os.h"
#include "storage/packed_pages.h"
#include "storage/sqlite/wal_format.h"

namespace sluice::storage {

/// Belongs to one database. Thread-safe, but clear() invalidates the blocks that find() has returned.
class PagesAhead final : public PackedPages {
 public:
  /// `used` totals the bytes of all databases and stays under `limit`. `hits` counts successful finds.
  PagesAhead(std::atomic<std::uint64_t>& used, std::uint64_t limit, std::atomic<std::uint64_t>& hits)
      : used_(used), limit_(limit), hits_(hits) {}
  ~PagesAhead() override { clear(); }

  /// A cheap test of whether enough uncompressed frames follow `captured` to justify prepare().
  bool has_enough_frames(const File& wal, const sqlite::WalPosition& captured) EXCLUDES(mutex_);
  /// Compresses the frames after `captured` while `proceed` returns true. SQLite may be writing them.
  void prepare(const File& wal, const sqlite::WalPosition& captured, FunctionRef<bool()> proceed)
      EXCLUDES(mutex_);
  ByteView find(Pgno pgno, Checksum content) EXCLUDES(mutex_) override;
  void clear() EXCLUDES(mutex_);

 private:
  struct Block {
    Checksum content;
    std::unique_ptr<std::byte[]> bytes;
    std::size_t size = 0;
  };
  /// Reads the WAL header and returns the next frame to compress, or 0.
  std::uint32_t next_frame(const File& wal, const sqlite::WalPosition& captured, sqlite::WalHeader& header)
      EXCLUDES(mutex_);
  bool keep(Pgno pgno, Checksum content, ByteView block, std::uint32_t frame) EXCLUDES(mutex_);

  std::atomic<std::uint64_t>& used_;
  const std::uint64_t limit_;
  std::atomic<std::uint64_t>& hits_;
  Mutex mutex_;
  std::unordered_map<std::uint32_t, Block> blocks_ GUARDED_BY(mutex_);
  std::vector<std::unique_ptr<std::byte[]>> replaced_ GUARDED_BY(mutex_);  ///< find() may have returned these
  std::uint64_t bytes_ GUARDED_BY(mutex_) = 0;
  sqlite::Salts salts_ GUARDED_BY(mutex_){};
  std::uint32_t last_ GUARDED_BY(mutex_) = 0;  ///< the last compressed frame
  bool full_ GUARDED_BY(mutex_) = false;
};

}  // namespace sluice::storage
