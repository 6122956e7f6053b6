// One page in an LZ4 frame, as Litestream writes it: a single block and a content checksum (LZ4 Frame Format
// 1.6). liblz4's frame API cannot wrap a block that is already compressed. Integers are little-endian.
//
//   04 22 4d 18 64 40 a7 | u32 size (bit 31: uncompressed) | data | u32 0 | u32 XXH32 of the page
#pragma once

#include <optional>

#include "base/bytes.h"

namespace sluice::ltx {

inline constexpr std::size_t kLz4FrameHeadSize = 11;
inline constexpr std::size_t kLz4FrameTailSize = 8;
inline constexpr std::size_t kLz4FrameOverhead = kLz4FrameHeadSize + kLz4FrameTailSize;

/// Writes `page`, whose LZ4 block is `block`, and returns the length: at most the block's plus the overhead.
std::size_t write_lz4_frame(ByteView page, ByteView block, std::byte* out);

struct Lz4FrameHead {
  std::size_t data_size = 0;
  bool compressed = false;
};
/// `bytes` has kLz4FrameHeadSize bytes. Returns nullopt unless they can begin a page of `page_size` bytes.
std::optional<Lz4FrameHead> parse_lz4_frame_head(ByteView bytes, std::size_t page_size);
/// `rest` has the frame's data and its tail. Returns false if they are damaged.
bool read_lz4_frame(const Lz4FrameHead& head, ByteView rest, ByteSpan page);

}  // namespace sluice::ltx
