#include "storage/capture/pages_ahead.h"

#include <cstring>

#include "storage/capture/frame_reader.h"
#include "storage/ltx/checksum.h"
#include "storage/ltx/page_packer.h"

namespace sluice::storage {
namespace {

constexpr std::uint32_t kMinFramesAhead = 32;
constexpr std::size_t kReadBytes = 32u << 10;

}  // namespace

std::uint32_t PagesAhead::next_frame(const File& wal, const sqlite::WalPosition& captured,
                                     sqlite::WalHeader& header) {
  const auto read = sqlite::read_wal_header(wal);
  if (read.has_error()) return 0;
  header = *read;
  // After a WAL restart, the file has the new header before the wal-index does.
  const std::uint32_t first = header.salts == captured.salts ? captured.frame + 1 : 1;
  MutexLock lock(mutex_);
  if (full_) return 0;
  if (salts_ != header.salts) return first;
  return std::max(first, last_ + 1);
}

bool PagesAhead::has_enough_frames(const File& wal, const sqlite::WalPosition& captured) {
  sqlite::WalHeader header;
  const std::uint32_t next = next_frame(wal, captured, header);
  if (next == 0) return false;
  const auto found = has_frame(wal, header, next + kMinFramesAhead - 1);
  return found.has_value() && *found;
}

void PagesAhead::prepare(const File& wal, const sqlite::WalPosition& captured, FunctionRef<bool()> proceed) {
  sqlite::WalHeader header;
  std::uint32_t frame = next_frame(wal, captured, header);
  if (frame == 0) return;
  {
    MutexLock lock(mutex_);
    salts_ = header.salts;
    last_ = frame - 1;
  }
  const std::size_t frame_size = header.page_size + sqlite::kWalFrameHeaderSize;
  Bytes bytes(std::max<std::size_t>(1, kReadBytes / frame_size) * frame_size);
  Bytes block(ltx::packed_bound(header.page_size));
  ByteView rest;
  for (; proceed(); ++frame, rest = rest.subspan(frame_size)) {
    if (rest.size() < frame_size) {
      const auto n = wal.read_at(sqlite::frame_offset(header.page_size, frame), bytes);
      if (n.has_error() || *n < frame_size) return;
      rest = ByteView(bytes).first(*n);
    }
    const ByteView whole = rest.first(frame_size);
    if (sqlite::parse_frame_header(whole.first(sqlite::kWalFrameHeaderSize)).salts != header.salts) return;
    const Pgno pgno(load_be<std::uint32_t>(whole.data()));
    const ByteView page = whole.subspan(sqlite::kWalFrameHeaderSize);
    const std::size_t size = ltx::pack_page(page, block);
    if (!keep(pgno, ltx::page_checksum(pgno, page), ByteView(block).first(size), frame)) return;
  }
}

bool PagesAhead::keep(Pgno pgno, Checksum content, ByteView block, std::uint32_t frame) {
  auto bytes = std::make_unique_for_overwrite<std::byte[]>(block.size());
  std::memcpy(bytes.get(), block.data(), block.size());
  MutexLock lock(mutex_);
  if (used_.fetch_add(block.size(), std::memory_order_relaxed) + block.size() > limit_) {
    used_.fetch_sub(block.size(), std::memory_order_relaxed);
    full_ = true;
    return false;
  }
  bytes_ += block.size();
  Block& kept = blocks_[pgno.value()];
  if (kept.bytes != nullptr) replaced_.push_back(std::move(kept.bytes));
  kept = Block{content, std::move(bytes), block.size()};
  last_ = frame;
  return true;
}

ByteView PagesAhead::find(Pgno pgno, Checksum content) {
  MutexLock lock(mutex_);
  const auto it = blocks_.find(pgno.value());
  if (it == blocks_.end() || it->second.content != content) return {};
  hits_.fetch_add(1, std::memory_order_relaxed);
  return {it->second.bytes.get(), it->second.size};
}

void PagesAhead::clear() {
  MutexLock lock(mutex_);
  if (last_ == 0 && !full_) return;
  used_.fetch_sub(bytes_, std::memory_order_relaxed);
  bytes_ = 0;
  std::unordered_map<std::uint32_t, Block>().swap(blocks_);
  std::vector<std::unique_ptr<std::byte[]>>().swap(replaced_);
  salts_ = {};
  last_ = 0;
  full_ = false;
}

}  // namespace sluice::storage
