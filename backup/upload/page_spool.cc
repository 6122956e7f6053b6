#include "backup/upload/page_spool.h"

#include <sys/statvfs.h>

#include <algorithm>

#include "storage/ltx/page_block.h"

namespace sluice::backup {
namespace {

constexpr std::size_t kTailBytes = 1u << 20;
constexpr std::uint64_t kReadAheadBytes = 256u << 10;
constexpr std::uint64_t kMaxReserveBytes = std::uint64_t{1} << 30;

/// The spool leaves a twentieth of the disk free, up to kMaxReserveBytes.
Result<void> check_free_space(const TempFile& file) {
  struct statvfs disk{};
  if (::fstatvfs(file.fd(), &disk) != 0) return errno_error("statvfs " + file.path(), errno);
  const std::uint64_t reserve = std::min<std::uint64_t>(disk.f_blocks * disk.f_frsize / 20, kMaxReserveBytes);
  if (disk.f_bavail * disk.f_frsize >= reserve + kTailBytes) return {};
  return make_error(
      Errc::no_space,
      "the data directory's disk has no room for a compressed copy of the pages to upload; free some space");
}

}  // namespace

void PageSpool::set_page_size(std::uint32_t page_size) {
  if (std::exchange(page_size_, page_size) != page_size) groups_.clear();
}

Result<void> PageSpool::add(Pgno pgno, ByteView block) {
  if (tail_.size() + block.size() > kTailBytes) TRY(flush());
  Slot& slot = groups_[pgno.value() / kGroupPages][pgno.value() % kGroupPages];
  slot.offset = (file_bytes_ + tail_.size()) & ((std::uint64_t{1} << 47) - 1);
  slot.length = block.size() & ((1u << 17) - 1);
  tail_.insert(tail_.end(), block.begin(), block.end());
  return {};
}

Result<void> PageSpool::flush() {
  if (!file_) {
    TRY_ASSIGN(TempFile created, TempFile::create(tmp_dir_, "backup-"));
    file_.emplace(std::move(created));
  }
  TRY(check_free_space(*file_));
  TRY(file_->write_at(file_bytes_, tail_));
  file_bytes_ += tail_.size();
  tail_.clear();
  return {};
}

void PageSpool::truncate(std::uint32_t pages) {
  groups_.erase(groups_.upper_bound(pages / kGroupPages), groups_.end());
  if (const auto last = groups_.find(pages / kGroupPages); last != groups_.end())
    std::fill(last->second.begin() + pages % kGroupPages + 1, last->second.end(), Slot{});
}

Result<void> PageSpool::write_to(ltx::Encoder& encoder) const {
  Bytes page(page_size_);
  Bytes window;
  std::uint64_t window_at = 0;
  const auto read = [&](std::uint64_t offset, std::size_t length) -> Result<ByteView> {
    if (offset >= file_bytes_) return ByteView(tail_).subspan(offset - file_bytes_, length);
    if (offset < window_at || offset + length > window_at + window.size()) {
      const bool sequential = offset >= window_at && offset <= window_at + window.size();
      window.resize(sequential ? std::min(kReadAheadBytes, file_bytes_ - offset) : length);
      window_at = offset;
      TRY(file_->read_at(offset, window));
    }
    return ByteView(window).subspan(offset - window_at, length);
  };
  for (const auto& [group, slots] : groups_) {
    for (std::uint32_t i = 0; i < kGroupPages; ++i) {
      if (slots[i].length == 0) continue;
      TRY_ASSIGN(const ByteView block, read(slots[i].offset, slots[i].length));
      if (!ltx::unpack_page(block, page))
        return make_error(Errc::io, "a temporary file in " + tmp_dir_ + " was damaged");
      TRY(encoder.add_page(Pgno(group * kGroupPages + i), page, block));
    }
  }
  return {};
}

}  // namespace sluice::backup
