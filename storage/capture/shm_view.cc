#include "storage/capture/shm_view.h"

#include <fcntl.h>
#include <unistd.h>

#include <array>

#include "base/os.h"
#include "storage/backing_guard.h"
#include "storage/mount_access.h"

namespace sluice::storage {

using sqlite::HeaderState;

bool is_write_locked(int probe, std::uint64_t start, std::uint64_t length) {
  struct flock range{};
  range.l_type = F_RDLCK;
  range.l_whence = SEEK_SET;
  range.l_start = static_cast<off_t>(start);
  range.l_len = static_cast<off_t>(length);
  return probe >= 0 && (::fcntl(probe, F_OFD_GETLK, &range) != 0 || range.l_type != F_UNLCK);
}

Result<std::size_t> ShmView::read_at(std::uint64_t offset, ByteSpan out) const {
  if (backing_ != nullptr) return backing_->read_at(offset, out);
  std::size_t done = 0;
  if (const int err = read_all(probe_.get(), offset, out, done))
    return errno_error("read the wal-index through the mount", err);
  return done;
}

Result<IndexState> ShmView::read() const {
  IndexState index;
  // The two header copies differ while a writer updates them, so the read is retried. If the writer died,
  // they stay different, and the copy with a valid checksum is used.
  constexpr int kAttempts = 8;
  for (int attempt = 0; attempt < kAttempts; ++attempt) {
    alignas(8) std::array<std::byte, sqlite::kWalIndexHeaderSize> bytes{};
    TRY_ASSIGN(const std::size_t n, read_at(0, bytes));
    if (n < bytes.size()) return IndexState{};
    index.state = sqlite::read_header(bytes.data(), index.header);
    index.checkpoint = sqlite::read_checkpoint_info(bytes.data());
    if (index.state == HeaderState::valid) return index;
  }
  return index;
}

Liveness ShmView::liveness() const {
  const auto locked = ofd_is_locked(locks(), static_cast<std::uint64_t>(sqlite::ShmLock::dms), 1);
  if (locked.has_error()) return Liveness::unknown;
  return *locked ? Liveness::live : Liveness::dead;
}

bool ShmView::is_initialized() const {
  struct flock range{};
  range.l_type = F_WRLCK;
  range.l_start = static_cast<off_t>(sqlite::ShmLock::dms);
  range.l_len = 1;
  return ::fcntl(locks(), F_OFD_GETLK, &range) == 0 && range.l_type == F_RDLCK;
}

bool ShmView::is_locked(sqlite::ShmLock lock) const {
  const auto locked = ofd_is_locked(locks(), static_cast<std::uint64_t>(lock), 1);
  return locked.has_error() || *locked;
}

bool ShmView::has_writer() const {
  if (is_locked(sqlite::ShmLock::write) || !database_) return true;
  // With locking_mode=EXCLUSIVE, SQLite locks the database file instead of the -shm.
  return is_write_locked(database_.get(), sqlite::kSharedFirst, kUnguardedSharedSize);
}

Result<void> ShmView::frame_pages(std::uint32_t first, std::uint32_t last, std::uint32_t* out) const {
  Bytes block;
  std::uint32_t loaded = 0;
  for (std::uint32_t frame = first; frame <= last; ++frame) {
    const std::uint32_t index = sqlite::block_of(frame);
    if (block.empty() || index != loaded) {
      block.assign(sqlite::kWalIndexBlockSize, std::byte{0});
      TRY(read_at(std::uint64_t{index} * sqlite::kWalIndexBlockSize, block));
      loaded = index;
    }
    *out++ = sqlite::frame_page(block.data(), frame);
  }
  return {};
}

}  // namespace sluice::storage
