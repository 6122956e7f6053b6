#include "storage/sqlite/wal_commit.h"

#include <algorithm>
#include <array>

#include "storage/sqlite/wal_reader.h"

namespace sluice::sqlite {

Result<std::uint32_t> commit_ended_by(const File& wal, std::uint64_t offset, ByteView data) {
  if (offset < kWalHeaderSize) return 0;
  const auto wal_header = read_wal_header(wal);
  if (wal_header.has_error())
    return wal_header.error().code == Errc::io ? Result<std::uint32_t>(wal_header.error()) : 0;
  const std::size_t frame_size = wal_header->page_size + kWalFrameHeaderSize;
  const auto frame = static_cast<std::uint32_t>((offset - kWalHeaderSize) / frame_size + 1);
  const auto begin = static_cast<std::size_t>((offset - kWalHeaderSize) % frame_size);
  const std::size_t end = begin + data.size();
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
  if (header.commit == 0 || header.salts != wal_header->salts) return 0;
  if (!header_alone) return frame;
  // The checksum shows whether this header belongs to the page already in the file or to one not yet written.
  WalChecksum before = wal_header->checksum;
  if (frame > 1) {
    std::array<std::byte, kWalFrameHeaderSize> previous{};
    TRY(wal.read_at(frame_offset(wal_header->page_size, frame - 1), previous));
    before = parse_frame_header(previous).checksum;
  }
  const ByteView page = ByteView(bytes).subspan(kWalFrameHeaderSize);
  return frame_checksum(wal_header->big_endian_checksums, bytes, page, before) == header.checksum ? frame : 0;
}

}  // namespace sluice::sqlite
