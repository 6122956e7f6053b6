#include "storage/sqlite/wal_commit.h"

#include <algorithm>
#include <array>

#include "storage/sqlite/wal_reader.h"

namespace sluice::sqlite {
namespace {

// Once a transaction has overwritten one of its frames, SQLite appends frames without salts and checksums.
// After the commit frame, it rewrites all headers from the lowest overwritten frame on (walRewriteChecksums()
// in wal.c). Before 3.50.2, SQLite remembers that frame even if ROLLBACK TO discards it, and then rewrites
// too few headers, or none.
Error savepoint_bug() {
  return make_error(Errc::unsupported,
                    "SQLite may leave this commit without checksums, and would then lose it in a crash; "
                    "versions before 3.50.2 do that after the rollback of a large savepoint or statement; "
                    "if it fails again, upgrade SQLite or set PRAGMA cache_spill=OFF");
}

/// A frame beyond the end of the file has the page number 0.
Result<FrameHeader> header_of_frame(const File& wal, std::uint32_t page_size, std::uint32_t frame) {
  std::array<std::byte, kWalFrameHeaderSize> bytes{};
  TRY(wal.read_at(frame_offset(page_size, frame), bytes));
  return parse_frame_header(bytes);
}

/// True if the checksum in `bytes`, the header and page of `frame`, continues from the previous frame.
Result<bool> continues_chain(const File& wal, const WalHeader& header, std::uint32_t frame, ByteView bytes) {
  WalChecksum before = header.checksum;
  if (frame > 1) {
    TRY_ASSIGN(const FrameHeader previous, header_of_frame(wal, header.page_size, frame - 1));
    before = previous.checksum;
  }
  return frame_checksum(header.big_endian_checksums, bytes, bytes.subspan(kWalFrameHeaderSize), before) ==
         parse_frame_header(bytes).checksum;
}

/// Fails unless the file proves that SQLite will rewrite the header of the unsalted commit frame `last`.
Result<void> check_rewrite_follows(const File& wal, const WalHeader& header, std::uint32_t last) {
  TRY_ASSIGN(const FrameHeader first, header_of_frame(wal, header.page_size, 1));
  TRY_ASSIGN(const FrameHeader next, header_of_frame(wal, header.page_size, last + 1));
  // After a rollback to the start of the WAL, discarded frames can have older salts. The first frame is then
  // unsalted.
  const bool may_have_discarded_frames =
      next.pgno != 0 && (next.zero_salt || next.salts == header.salts || first.zero_salt);
  if (!may_have_discarded_frames) return {};

  // Looks for an overwritten frame in the transaction. It still has the checksum of its former page.
  Bytes bytes(kWalFrameHeaderSize + header.page_size);
  bool is_overwritten = false;
  for (std::uint32_t frame = last - 1; frame != 0; --frame) {
    TRY_ASSIGN(const FrameHeader found, header_of_frame(wal, header.page_size, frame));
    if (found.zero_salt) is_overwritten = false;  // the next frame's checksum has an unknown start
    if (is_overwritten || found.commit != 0) break;
    if (found.zero_salt) continue;
    TRY(wal.read_at(frame_offset(header.page_size, frame), bytes));
    TRY_ASSIGN(const bool is_intact, continues_chain(wal, header, frame, bytes));
    is_overwritten = !is_intact;
  }
  return is_overwritten ? Result<void>() : savepoint_bug();
}

/// Fails if the transaction has an unsalted frame before its commit frame `last`.
Result<void> check_all_rewritten(const File& wal, const WalHeader& header, std::uint32_t last) {
  for (std::uint32_t frame = last - 1; frame != 0; --frame) {
    TRY_ASSIGN(const FrameHeader found, header_of_frame(wal, header.page_size, frame));
    if (found.commit != 0) break;
    if (found.zero_salt) return savepoint_bug();
  }
  return {};
}

}  // namespace

// SQLite writes a new frame's header just before its page, so a page for an earlier frame overwrites it.
// An overwrite of the latest frame looks like a repeated call. Missing it can only cause a refusal.
void CommitDetector::note_write(std::uint32_t frame, std::size_t begin, ByteView data) {
  constexpr std::size_t kSaltsOffset = 8;
  if (begin >= kWalFrameHeaderSize) {
    if (frame < last_header_ && frame < rewrite_bound_) rewrite_bound_ = frame;
    return;
  }
  last_header_ = frame;
  // A salted header shows that no frame awaits a rewrite. The next overwrite hits this frame or an earlier
  // one.
  const std::size_t from = std::max(begin, kSaltsOffset);
  const std::size_t to = std::min<std::size_t>(begin + data.size(), kWalFrameHeaderSize);
  if (from < to && !all_zero(data.subspan(from - begin, to - from))) rewrite_bound_ = frame;
}

Result<std::uint32_t> CommitDetector::commit_ended_by(const File& wal, std::uint64_t offset, ByteView data) {
  if (offset < kWalHeaderSize) return 0;
  const auto wal_header = read_wal_header(wal);
  if (wal_header.has_error())
    return wal_header.error().code == Errc::io ? Result<std::uint32_t>(wal_header.error()) : 0;
  const std::size_t frame_size = wal_header->page_size + kWalFrameHeaderSize;
  const auto frame = static_cast<std::uint32_t>((offset - kWalHeaderSize) / frame_size + 1);
  const auto begin = static_cast<std::size_t>((offset - kWalHeaderSize) % frame_size);
  const std::size_t end = begin + data.size();
  note_write(frame, begin, data);
  // Turso's engine writes several frames at once.
  for (std::size_t count = end / frame_size; count > 1; --count) {
    const FrameHeader later =
        parse_frame_header(data.subspan((count - 1) * frame_size - begin, kWalFrameHeaderSize));
    if (later.commit != 0 && later.salts == wal_header->salts)
      return static_cast<std::uint32_t>(frame + count - 1);
  }
  const bool header_alone = end == kWalFrameHeaderSize;
  if (!header_alone && end < frame_size) return 0;
  Bytes bytes(header_alone ? frame_size : kWalFrameHeaderSize);
  TRY_ASSIGN(const std::size_t n, wal.read_at(frame_offset(wal_header->page_size, frame), bytes));
  if (n < (header_alone ? bytes.size() : std::min(begin, bytes.size()))) return 0;
  if (begin < kWalFrameHeaderSize) {
    std::copy_n(data.begin(), std::min(data.size(), kWalFrameHeaderSize - begin),
                bytes.begin() + static_cast<std::ptrdiff_t>(begin));
  }
  const FrameHeader header = parse_frame_header(bytes);
  // The file decides if the writes that this detector has seen do not prove that a rewrite follows.
  if (header.commit != 0 && header.zero_salt && !header_alone && rewrite_bound_ > frame)
    TRY(check_rewrite_follows(wal, *wal_header, frame));
  if (header.commit == 0 || header.salts != wal_header->salts) return 0;
  if (!header_alone) return frame;
  // The checksum shows whether this header belongs to the page already in the file or to one not yet written.
  TRY_ASSIGN(const bool has_its_page, continues_chain(wal, *wal_header, frame, bytes));
  if (!has_its_page) return 0;
  TRY(check_all_rewritten(wal, *wal_header, frame));
  return frame;
}

}  // namespace sluice::sqlite
