#include "storage/capture/frame_reader.h"

#include <algorithm>
#include <array>

#include "base/log.h"

namespace sluice::storage {

using sqlite::FrameHeader;
using sqlite::kWalFrameHeaderSize;
using sqlite::WalPosition;

void FrameSet::normalize() {
  std::sort(entries.begin(), entries.end(), [](const Entry& a, const Entry& b) {
    return a.pgno != b.pgno ? a.pgno < b.pgno : a.frame > b.frame;
  });
  const auto same_page = [](const Entry& a, const Entry& b) { return a.pgno == b.pgno; };
  entries.erase(std::unique(entries.begin(), entries.end(), same_page), entries.end());
}

const FrameSet::Entry* FrameSet::find(Pgno pgno) const {
  const auto it = std::lower_bound(entries.begin(), entries.end(), pgno.value(),
                                   [](const Entry& e, std::uint32_t p) { return e.pgno < p; });
  return it != entries.end() && it->pgno == pgno.value() ? &*it : nullptr;
}

Result<std::optional<FrameHeader>> read_frame_header(const File& wal, std::uint32_t page_size,
                                                     std::uint32_t frame) {
  std::array<std::byte, kWalFrameHeaderSize> bytes{};
  TRY_ASSIGN(const std::size_t n, wal.read_at(sqlite::frame_offset(page_size, frame), bytes));
  return n == bytes.size() ? std::optional(sqlite::parse_frame_header(bytes)) : std::nullopt;
}

Result<bool> has_frame(const File& wal, const sqlite::WalHeader& header, std::uint32_t frame) {
  TRY_ASSIGN(const auto found, read_frame_header(wal, header.page_size, frame));
  return found && found->salts == header.salts;
}

Result<sqlite::WalScan> scan_chain(const File& wal, const sqlite::WalHeader& header, const WalPosition& start,
                                   FrameSet* frames) {
  auto scan = sqlite::scan_wal(wal, header, start, [&](const sqlite::ScannedFrame& frame) -> Result<void> {
    if (frames != nullptr) frames->entries.push_back({frame.pgno, frame.frame});
    return {};
  });
  if (scan.has_error() || frames == nullptr) return scan;
  frames->commit = scan->commit;
  frames->end = scan->end;
  frames->normalize();
  return scan;
}

// With synchronous=FULL, SQLite syncs a commit before publishing it, so the wal-index gives only a lower
// bound.
std::optional<WalPosition> last_commit_in_wal(const DatabaseFiles& files, const WalPosition& known) {
  const auto [wal, shm] = files.share_wal_and_index();
  if (wal == nullptr) return std::nullopt;
  const auto header = sqlite::read_wal_header(*wal);
  if (header.has_error()) return std::nullopt;
  const WalPosition beginning{header->salts, 0, header->checksum};
  WalPosition start = header->salts == known.salts ? known : beginning;
  if (shm != nullptr && shm->liveness() == Liveness::live) {
    // `known` may never have been published, and the next commit then overwrites its frames.
    const auto index = shm->read();
    const bool valid = index.has_value() && index->state == sqlite::HeaderState::valid;
    const bool has_frames = valid && index->header.mx_frame != 0 && index->header.salts == header->salts;
    start = has_frames ? index->position() : beginning;
  }
  const auto scan = scan_chain(*wal, *header, start);
  return scan.has_value() ? std::optional(scan->end) : std::nullopt;
}

Error FrameReader::anomaly(std::string message) const {
  counters_.anomalies.fetch_add(1, std::memory_order_relaxed);
  LOG_ERROR("{}: {}", files_.name(), message);
  return make_error(Errc::corrupt, files_.name() + ": " + std::move(message));
}

Result<std::optional<FrameHeader>> FrameReader::header(std::uint32_t frame) const {
  return read_frame_header(*files_.wal(), cursor_.header().page_size, frame);
}

Result<bool> FrameReader::is_unsalted(std::uint32_t frame) const {
  TRY_ASSIGN(const auto found, header(frame));
  return found && found->zero_salt && found->pgno != 0;
}

// A writer that restarts the WAL overwrites it in order. If the frame's header still has the cursor's salts
// *after* the read, none of the bytes that follow it were overwritten.
Result<bool> FrameReader::read_checked(std::uint32_t frame, std::size_t skip, ByteSpan out) const {
  const std::uint64_t offset = sqlite::frame_offset(cursor_.header().page_size, frame) + skip;
  TRY_ASSIGN(const std::size_t n, files_.wal()->read_at(offset, out));
  TRY_ASSIGN(const auto after, header(frame));
  return n == out.size() && after && (after->salts == cursor_.position().salts || after->zero_salt);
}

Result<bool> FrameReader::try_read_page(std::uint32_t frame, ByteSpan out) const {
  return read_checked(frame, kWalFrameHeaderSize, out);
}

Result<ByteView> FrameReader::read_page(std::uint32_t frame, ByteSpan out) const {
  TRY_ASSIGN(const bool intact, try_read_page(frame, out));
  if (!intact) return anomaly(fmt::format("WAL frame {} changed while it was being captured", frame));
  return ByteView(out);
}

// Returns true for a commit frame.
Result<bool> FrameReader::verify(const std::byte* frame, std::uint32_t number, sqlite::WalChecksum& running) {
  const ByteView header_bytes(frame, kWalFrameHeaderSize);
  const FrameHeader parsed = sqlite::parse_frame_header(header_bytes);
  if (parsed.zero_salt) {  // published and therefore committed, although SQLite never wrote its checksum
    counters_.zero_salt_frames.fetch_add(1, std::memory_order_relaxed);
    cursor_.note_checksum_gap();
    running = {};
    return parsed.commit != 0;
  }
  if (parsed.salts != cursor_.position().salts)
    return anomaly(fmt::format("published WAL frame {} belongs to another generation", number));
  const bool big_endian = cursor_.header().big_endian_checksums;
  const ByteView page(frame + kWalFrameHeaderSize, cursor_.header().page_size);
  running = sqlite::frame_checksum(big_endian, header_bytes, page, running);
  if (running != parsed.checksum && cursor_.has_checksum_gap())  // SQLite restarted the chain from zero
    running = sqlite::frame_checksum(big_endian, header_bytes, page, {});
  if (running != parsed.checksum)
    return anomaly(fmt::format("published WAL frame {} has a wrong checksum", number));
  return parsed.commit != 0;
}

FrameSet& FrameReader::new_batch() {
  batch_.entries.clear();
  buffered_ = 0;
  return batch_;
}

Result<void> FrameReader::read_batch(std::uint32_t last, sqlite::WalChecksum expected) {
  constexpr std::size_t kPieceBytes = 128u << 10;
  const WalPosition& start = cursor_.position();
  const std::size_t size = frame_size();
  const std::uint64_t total = std::uint64_t{last - start.frame} * size;
  const bool fits = total <= buffer_bytes_;
  new_batch();
  buffer_.resize(fits ? total : std::max(size, kPieceBytes / size * size));
  sqlite::WalChecksum running = start.checksum;
  bool is_commit = false;
  for (std::uint32_t frame = start.frame + 1; frame <= last;) {
    const std::uint32_t count = std::min(last - frame + 1, static_cast<std::uint32_t>(buffer_.size() / size));
    const ByteSpan piece(buffer_.data(), count * size);
    const std::uint64_t offset = sqlite::frame_offset(cursor_.header().page_size, frame);
    TRY_ASSIGN(const std::size_t n, files_.wal()->read_at(offset, piece));
    if (n != piece.size())
      return anomaly(fmt::format("the WAL ends inside frame {} of {} published", frame + n / size, last));
    for (std::uint32_t i = 0; i < count; ++i) {
      const std::byte* bytes = piece.data() + i * size;
      TRY_ASSIGN(is_commit, verify(bytes, frame + i, running));
      batch_.entries.push_back({load_be<std::uint32_t>(bytes), frame + i});
      if (is_commit) batch_.commit = load_be<std::uint32_t>(bytes + 4);
    }
    frame += count;
  }
  if (!is_commit) return anomaly(fmt::format("frame {} is published but does not end a transaction", last));
  if (running != expected && !cursor_.has_checksum_gap())
    return anomaly(fmt::format("frame {} does not match the checksum in the wal-index", last));
  first_buffered_ = start.frame + 1;
  buffered_ = fits ? last - start.frame : 0;
  batch_.end = {start.salts, last, expected};
  batch_.normalize();
  return {};
}

Result<ByteView> FrameReader::batch_page(std::size_t index) {
  constexpr std::size_t kRunBytes = 64u << 10;
  const auto& entries = batch_.entries;
  const std::uint32_t frame = entries[index].frame;
  if (frame < first_buffered_ || frame - first_buffered_ >= buffered_) {
    const std::size_t most = std::min(entries.size() - index, kRunBytes / frame_size());
    std::uint32_t count = 1;
    while (count < most && entries[index + count].frame == frame + count) ++count;
    buffered_ = 0;
    buffer_.resize(count * frame_size());
    TRY_ASSIGN(const bool intact, read_checked(frame, 0, buffer_));
    if (!intact) return anomaly(fmt::format("WAL frame {} changed while it was being captured", frame));
    first_buffered_ = frame;
    buffered_ = count;
  }
  const std::size_t offset = (frame - first_buffered_) * frame_size() + kWalFrameHeaderSize;
  return ByteView(buffer_.data() + offset, cursor_.header().page_size);
}

}  // namespace sluice::storage
