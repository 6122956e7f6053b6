// Compresses an image's pages, in parallel for large images. On a primary, SQLite's checkpoint waits for the
// capture of a large transaction, and LZ4 dominates that time.
#pragma once

#include <deque>
#include <memory>

#include "base/bytes.h"
#include "base/errors.h"
#include "base/function_ref.h"
#include "base/thread_pool.h"
#include "storage/types/ids.h"

namespace sluice::ltx {

/// The largest possible compressed size of a page, in bytes.
std::size_t packed_bound(std::uint32_t page_size);
/// Compresses `page` into `block` (at least packed_bound() bytes) and returns the size. Thread-safe.
std::size_t pack_page(ByteView page, ByteSpan block);
/// Reverses pack_page(). Returns false unless `block` holds exactly one page. Thread-safe.
bool unpack_page(ByteView block, ByteSpan page);

/// Each page becomes an LZ4 block of its own. Not thread-safe.
class PagePacker {
 public:
  /// Receives each page with its LZ4 block once, in the order added.
  using Sink = FunctionRef<Result<void>(Pgno, ByteView page, ByteView block)>;

  PagePacker();
  ~PagePacker();

  /// `pool` may be nullptr. Progress never depends on it: the caller compresses any unclaimed batches.
  void begin(std::uint32_t page_size, ThreadPool* pool);
  /// Copies the page into a batch, or passes it to `sink` immediately. `block` is its precompressed form, or
  /// empty.
  Result<void> add(Pgno pgno, ByteView page, ByteView block, Sink sink);
  /// Passes the remaining pages to `sink`.
  Result<void> finish(Sink sink);
  /// Discards pending pages and frees large buffers.
  void reset();

 private:
  struct Batch;
  struct Shared;
  void submit();
  Result<void> take_front(Sink sink);

  std::size_t batch_pages_ = 0;
  std::uint32_t page_size_ = 0;
  ThreadPool* pool_ = nullptr;
  std::uint32_t added_ = 0;
  Bytes block_;  ///< for a page that is compressed at once
  std::shared_ptr<Batch> filling_;
  std::deque<std::shared_ptr<Batch>> queue_;  ///< full, in order
  std::shared_ptr<Shared> shared_;
};

}  // namespace sluice::ltx
