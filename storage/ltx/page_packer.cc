#include "storage/ltx/page_packer.h"

#include <lz4.h>

#include <algorithm>
#include <thread>
#include <utility>
#include <vector>

#include "base/check.h"
#include "base/mutex.h"

namespace sluice::ltx {
namespace {

/// On text rows of 1 kB, LZ4 acceleration 2 takes 9.5 us per page instead of 11.3, for 3% more bytes.
constexpr int kAcceleration = 2;
constexpr std::uint32_t kAlonePages = 32;  ///< smaller images are compressed inline
constexpr std::size_t kBatchBytes = 64 * 1024;
constexpr std::size_t kQueue = 8;    ///< batches that are full and not yet taken
constexpr std::size_t kWaiting = 4;  ///< above this many unclaimed batches, the caller helps
constexpr int kHelpers = 3;
constexpr int kSlice = 32;  ///< batches per pool task: a few milliseconds

}  // namespace

std::size_t packed_bound(std::uint32_t page_size) {
  return static_cast<std::size_t>(LZ4_compressBound(static_cast<int>(page_size)));
}

std::size_t pack_page(ByteView page, ByteSpan block) {
  thread_local std::vector<std::byte> state(static_cast<std::size_t>(LZ4_sizeofState()));
  const int packed = LZ4_compress_fast_extState(
      state.data(), reinterpret_cast<const char*>(page.data()), reinterpret_cast<char*>(block.data()),
      static_cast<int>(page.size()), static_cast<int>(block.size()), kAcceleration);
  CHECK(packed > 0);  // the bound is enough for any input
  return static_cast<std::size_t>(packed);
}

bool unpack_page(ByteView block, ByteSpan page) {
  const int size = static_cast<int>(page.size());
  return LZ4_decompress_safe(reinterpret_cast<const char*>(block.data()),
                             reinterpret_cast<char*>(page.data()), static_cast<int>(block.size()),
                             size) == size;
}

struct PagePacker::Batch {
  std::vector<Pgno> pages;
  Bytes content;
  Bytes blocks;  ///< packed_bound() bytes per page
  std::vector<std::size_t> block_sizes;
  bool done = false;  ///< under Shared::mutex

  ByteView page(std::size_t i) const {
    const std::size_t size = content.size() / pages.size();
    return ByteView(content).subspan(i * size, size);
  }
  ByteView block(std::size_t i) const {
    return ByteView(blocks).subspan(i * (blocks.size() / pages.size()), block_sizes[i]);
  }
  void pack_all() {
    const std::size_t space = packed_bound(static_cast<std::uint32_t>(content.size() / pages.size()));
    blocks.resize(space * pages.size());
    block_sizes.clear();
    for (std::size_t i = 0; i < pages.size(); ++i)
      block_sizes.push_back(pack_page(page(i), ByteSpan(blocks).subspan(i * space, space)));
  }
};

/// State shared by the packer and its pool tasks.
struct PagePacker::Shared {
  Mutex mutex;
  CondVar changed;
  std::deque<std::shared_ptr<Batch>> waiting GUARDED_BY(mutex);
  int helpers GUARDED_BY(mutex) = 0;

  void work(const std::shared_ptr<Batch>& batch) EXCLUDES(mutex) {
    batch->pack_all();
    MutexLock lock(mutex);
    batch->done = true;
    changed.notify_all();
  }
  std::shared_ptr<Batch> take() EXCLUDES(mutex) {
    MutexLock lock(mutex);
    if (waiting.empty()) {
      --helpers;
      return nullptr;
    }
    std::shared_ptr<Batch> batch = std::move(waiting.front());
    waiting.pop_front();
    return batch;
  }
  void call(ThreadPool& pool, const std::shared_ptr<Shared>& self) EXCLUDES(mutex) {
    if (pool.post([&pool, self] { self->help(pool, self); })) return;
    MutexLock lock(mutex);
    --helpers;
  }
  /// Compresses waiting batches. Yields the thread every kSlice batches, since a transaction can be
  /// gigabytes.
  void help(ThreadPool& pool, const std::shared_ptr<Shared>& self) EXCLUDES(mutex) {
    for (int i = 0; i < kSlice; ++i) {
      const std::shared_ptr<Batch> batch = take();
      if (batch == nullptr) return;
      work(batch);
    }
    call(pool, self);
  }
};

PagePacker::PagePacker() = default;
PagePacker::~PagePacker() {
  reset();
}

void PagePacker::begin(std::uint32_t page_size, ThreadPool* pool) {
  reset();
  page_size_ = page_size;
  batch_pages_ = std::max<std::size_t>(1, kBatchBytes / page_size);
  static const bool others = std::thread::hardware_concurrency() > 1;
  pool_ = others ? pool : nullptr;
  added_ = 0;
}

void PagePacker::reset() {
  if (shared_ != nullptr) {
    MutexLock lock(shared_->mutex);
    shared_->waiting.clear();  // running tasks keep their batches alive
  }
  shared_.reset();
  queue_.clear();
  filling_.reset();
}

Result<void> PagePacker::add(Pgno pgno, ByteView page, ByteView block, Sink sink) {
  if (!block.empty()) {
    TRY(finish(sink));
    return sink(pgno, page, block);
  }
  if (pool_ == nullptr || ++added_ <= kAlonePages) {
    block_.resize(packed_bound(page_size_));
    const std::size_t n = pack_page(page, block_);
    return sink(pgno, page, ByteView(block_).first(n));
  }
  if (filling_ == nullptr) {
    filling_ = std::make_shared<Batch>();
    filling_->pages.reserve(batch_pages_);
    filling_->content.reserve(batch_pages_ * page_size_);
  }
  filling_->pages.push_back(pgno);
  filling_->content.insert(filling_->content.end(), page.begin(), page.end());
  if (filling_->pages.size() < batch_pages_) return {};
  submit();
  while (queue_.size() >= kQueue) TRY(take_front(sink));
  return {};
}

void PagePacker::submit() {
  if (shared_ == nullptr) shared_ = std::make_shared<Shared>();
  queue_.push_back(filling_);
  std::shared_ptr<Batch> mine;
  bool call = false;
  {
    MutexLock lock(shared_->mutex);
    shared_->waiting.push_back(std::move(filling_));
    if (shared_->helpers < kHelpers && shared_->waiting.size() > static_cast<std::size_t>(shared_->helpers)) {
      call = true;
      ++shared_->helpers;
    } else if (shared_->waiting.size() > kWaiting) {
      mine = std::move(shared_->waiting.front());
      shared_->waiting.pop_front();
    }
  }
  if (call) shared_->call(*pool_, shared_);
  if (mine != nullptr) shared_->work(mine);
}

Result<void> PagePacker::take_front(Sink sink) {
  const std::shared_ptr<Batch> front = std::move(queue_.front());
  queue_.pop_front();
  bool mine = false;
  {
    MutexLock lock(shared_->mutex);
    // Batches are claimed in order, so an unclaimed `front` is first in `waiting`.
    mine = !shared_->waiting.empty() && shared_->waiting.front() == front;
    if (mine) shared_->waiting.pop_front();
    while (!mine && !front->done) shared_->changed.wait(shared_->mutex);  // a running task is compressing it
  }
  if (mine) front->pack_all();
  for (std::size_t i = 0; i < front->pages.size(); ++i)
    TRY(sink(front->pages[i], front->page(i), front->block(i)));
  return {};
}

Result<void> PagePacker::finish(Sink sink) {
  if (filling_ != nullptr) submit();
  while (!queue_.empty()) TRY(take_front(sink));
  return {};
}

}  // namespace sluice::ltx
