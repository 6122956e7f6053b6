#include "storage/wal/live_index.h"

#include <unistd.h>

#include "base/check.h"
#include "base/os.h"
#include "storage/wal/remote_wal_index.h"
#include "storage/wal/wal_index_map.h"

namespace sluice::storage {

Result<std::unique_ptr<LiveIndex>> LiveIndex::create(LiveFiles& files, WalIndexProcess* helper) {
  if (files.access().passthrough() || files.has_private_wal())
    return std::unique_ptr<LiveIndex>(std::make_unique<WalIndexMap>(files));
  if (helper == nullptr) return make_error(Errc::internal, "no process to map wal-indexes was configured");
  return std::unique_ptr<LiveIndex>(std::make_unique<RemoteWalIndex>(files, *helper));
}

// On a full disk, a mapped store into a hole raises SIGBUS or, on the plain path, is lost at writeback.
// Writing zeros to allocate the blocks is unsafe, because a client may be building the index concurrently.
Result<void> LiveIndex::grow(std::size_t from, std::size_t blocks) const {
  // SQLite maps whole memory pages, and a reader fails if the file ends within one (unixShmMap).
  const auto page = static_cast<std::uint64_t>(::getpagesize());
  const std::uint64_t wanted = (blocks * sqlite::kWalIndexBlockSize + page - 1) / page * page;
  TRY_ASSIGN(const std::uint64_t size, file_size(files_.shm(), files_.shm_name()));
  // A client maps the first region as soon as fstat shows it. On the plain path, fstat can show a new size
  // before the kernel accepts page faults up to it, and the client would die of SIGBUS. A first step that is
  // one byte short makes every memory page valid, while SQLite still ignores the region.
  const std::uint64_t region = std::max<std::uint64_t>(sqlite::kWalIndexBlockSize, page);
  if (size < region && !files_.access().passthrough()) TRY(files_.resize_shm(region - 1));
  if (size < wanted) TRY(files_.resize_shm(wanted));
  const std::uint64_t begin = from * sqlite::kWalIndexBlockSize;
  return allocate(files_.shm(), begin, wanted - begin, files_.shm_name());
}

Result<void> publish_in(IndexBlocks& blocks, std::uint32_t first, std::span<const std::uint32_t> pages,
                        const sqlite::WalIndexHeader& header, std::span<const IndexStore> stores) {
  TRY(blocks.append(first, pages));
  sqlite::WalIndexHeader marked = header;
  sqlite::mark_as_ours(marked);
  sqlite::publish_header(blocks.block(0), marked);
  store_in(blocks, stores);
  return {};
}

void store_in(IndexBlocks& blocks, std::span<const IndexStore> stores) {
  std::byte* const index = blocks.block(0);
  CHECK(index != nullptr);
  for (const IndexStore& store : stores) {
    switch (store.word) {
      case IndexWord::backfilled:
        sqlite::store_backfilled(index, store.value);
        break;
      case IndexWord::backfill_attempted:
        sqlite::store_backfill_attempted(index, store.value);
        break;
      default:
        sqlite::store_read_mark(index, static_cast<unsigned>(store.word), store.value);
        break;
    }
  }
}

void erase_header_in(IndexBlocks& blocks) {
  using Word32 [[gnu::may_alias]] = std::uint32_t;
  std::byte* const index = blocks.block(0);
  CHECK(index != nullptr);
  auto* words = reinterpret_cast<Word32*>(index);
  for (std::size_t i = 0; i < 2 * sizeof(sqlite::WalIndexHeader) / sizeof(Word32); ++i) {
    __atomic_store_n(&words[i], 0u, __ATOMIC_SEQ_CST);
  }
}

}  // namespace sluice::storage
