// SQLite 3.40 commits frames without salt and checksum when a savepoint is rolled back whose pages had
// spilled twice. While somebody is connected the wal-index vouches for them; a recovery ends before them, and
// acknowledged commits are lost. Nobody has recovered when a node starts: it writes such a WAL again, with
// salts and checksums, if it can prove that it is what was captured.
#include <array>
#include <unordered_map>

#include "base/log.h"
#include "base/os.h"
#include "fuse/capture/captured_database.h"
#include "storage/ltx/checksum.h"
#include "storage/sqlite/wal_copy.h"

namespace sluice::fuse {

Result<bool> WalCapture::unsalted_frame(std::uint32_t frame) const {
  std::array<std::byte, sqlite::kWalFrameHeaderSize> bytes{};
  TRY_ASSIGN(const std::size_t n, wal_->read_at(sqlite::frame_offset(header_.page_size, frame), bytes));
  const sqlite::FrameHeader header = sqlite::parse_frame_header(bytes);
  return n == bytes.size() && header.zero_salt && header.pgno != 0;
}

Result<void> WalCapture::look_for_unsalted() {
  if (wal_ == nullptr || position_.frame == 0) return {};
  const auto header = sqlite::read_wal_header(*wal_);
  if (header.has_error() || header->salts != position_.salts) return {};
  TRY(adopt_header(*header));
  const sqlite::WalPosition start{header->salts, 0, header->checksum};
  TRY_ASSIGN(const sqlite::WalScan scan,
             sqlite::scan_wal(*wal_, *header, start,
                              [](const sqlite::ScannedFrame&) -> Result<void> { return {}; }));
  if (scan.end.frame >= position_.frame) return {};
  TRY_ASSIGN(const bool unsalted, unsalted_frame(scan.valid_frames + 1));
  if (unsalted) unsalted_ = scan.valid_frames + 1;
  return {};
}

// Pages that are not in the WAL are in the database file, whatever becomes of the WAL.
Result<bool> WalCapture::holds_captured_pages() {
  const std::uint32_t page_size = header_.page_size;
  const std::uint32_t pages = database_.page_count();
  if (page_size != database_.page_size()) return false;
  std::array<std::byte, sqlite::kWalFrameHeaderSize> bytes{};
  TRY_ASSIGN(const std::size_t got, wal_->read_at(sqlite::frame_offset(page_size, position_.frame), bytes));
  if (got != bytes.size() || sqlite::parse_frame_header(bytes).commit != pages) return false;
  overlay_.clear();
  TRY(overlay_.extend(*wal_, page_size, position_.frame, nullptr));
  std::unordered_map<std::uint32_t, Checksum> unknown;
  page_buffer_.resize(page_size);
  for (const auto& [number, frame] : overlay_.pages()) {
    const Pgno pgno(number);
    if (number == 0 || number > pages || pgno == lock_page(page_size)) continue;
    const std::uint64_t at = sqlite::frame_offset(page_size, frame) + sqlite::kWalFrameHeaderSize;
    TRY_ASSIGN(const std::size_t n, wal_->read_at(at, page_buffer_));
    if (n != page_size) return false;
    const Checksum sum = ltx::page_checksum(pgno, page_buffer_);
    const Checksum known = database_.checksums().get(pgno);
    if (known == Checksum{}) unknown.emplace(number, sum);
    if (known != Checksum{} && known != sum) return false;
  }
  if (unknown.empty()) return true;
  Checksum total = kEmptyChecksum;
  for (std::uint32_t number = 1; number <= pages; ++number) {
    const Pgno pgno(number);
    if (pgno == lock_page(page_size)) continue;
    Checksum sum = database_.checksums().get(pgno);
    if (const auto it = unknown.find(number); it != unknown.end()) sum = it->second;
    if (sum == Checksum{}) {
      TRY(read_file_page(pgno, page_buffer_));
      sum = ltx::page_checksum(pgno, page_buffer_);
    }
    total = ltx::toggle(total, sum);
  }
  return total == database_.pos().checksum;
}

Result<void> WalCapture::write_salted(File& to) {
  TRY_ASSIGN(const sqlite::WalScan scan,
             sqlite::scan_wal(*wal_, header_, position_,
                              [](const sqlite::ScannedFrame&) -> Result<void> { return {}; }));
  return sqlite::copy_committed(*wal_, header_, scan.end.frame, to);
}

// Beside the old one: a rename must not leave the file system. A crash before it leaves a file that the next
// start writes again. False: what was captured cannot be kept.
Result<bool> CapturedDatabase::repair_wal() NO_THREAD_SAFETY_ANALYSIS {
  if (!wal_.is_unsalted()) return true;
  TRY_ASSIGN(const bool proven, wal_.holds_captured_pages());
  if (!proven) return false;
  FileSystem& fs = context_.store.fs();
  const std::string path = context_.store.backing_path(name()) + "-wal";
  const std::string temporary = path + ".mended";
  const auto replace = [&]() -> Result<void> {
    {
      TRY_ASSIGN(const auto to, fs.open(temporary, {.write = true, .create = true}));
      TRY(to->truncate(0));
      inherit_owner(to->fd(), path, 0666);
      TRY(wal_.write_salted(*to));
      TRY(to->sync_data());
    }
    TRY(fs.rename(temporary, path));
    return fs.sync_directory(parent_directory(path));
  };
  const Result<void> replaced = replace();
  if (replaced.has_error()) {
    (void)fs.unlink(temporary);
    if (replaced.error().code == Errc::corrupt) return false;
    return with_context("its WAL has commits that SQLite would lose, and cannot be written again",
                        replaced.error());
  }
  LOG_WARN(
      "{}: its WAL had committed frames without checksums (a bug of SQLite): written again, nothing is lost",
      name());
  TRY_ASSIGN(const std::shared_ptr<File> wal, open_backing("-wal"));
  wal_.set_wal(wal);
  wal_.resume(wal_.position());
  TRY(wal_.capture(Reason::tail));
  return true;
}

}  // namespace sluice::fuse
