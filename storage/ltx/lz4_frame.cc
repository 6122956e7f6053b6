#include "storage/ltx/lz4_frame.h"

#define XXH_INLINE_ALL
#include <xxhash.h>

#include <array>

#include "storage/ltx/page_block.h"

namespace sluice::ltx {
namespace {

constexpr std::array<unsigned char, 7> kDescriptor{0x04, 0x22, 0x4d, 0x18, 0x64, 0x40, 0xa7};
constexpr std::size_t kMagicAndFlags = 5;  // the maximum block size, which follows, does not matter
constexpr std::uint32_t kUncompressed = 1u << 31;

std::uint32_t content_checksum(ByteView page) {
  return XXH32(page.data(), page.size(), 0);
}

}  // namespace

std::size_t write_lz4_frame(ByteView page, ByteView block, std::byte* out) {
  const bool compressed = block.size() < page.size();
  const ByteView data = compressed ? block : page;
  std::memcpy(out, kDescriptor.data(), kDescriptor.size());
  store_le(out + kDescriptor.size(),
           static_cast<std::uint32_t>(data.size()) | (compressed ? 0 : kUncompressed));
  std::memcpy(out + kLz4FrameHeadSize, data.data(), data.size());
  std::byte* const tail = out + kLz4FrameHeadSize + data.size();
  store_le<std::uint32_t>(tail, 0);
  store_le(tail + 4, content_checksum(page));
  return data.size() + kLz4FrameOverhead;
}

std::optional<Lz4FrameHead> parse_lz4_frame_head(ByteView bytes, std::size_t page_size) {
  if (std::memcmp(bytes.data(), kDescriptor.data(), kMagicAndFlags) != 0) return std::nullopt;
  const auto size = load_le<std::uint32_t>(bytes.data() + kDescriptor.size());
  const Lz4FrameHead head{size & ~kUncompressed, (size & kUncompressed) == 0};
  const bool fits = head.compressed ? head.data_size <= packed_bound(static_cast<std::uint32_t>(page_size))
                                    : head.data_size == page_size;
  return fits ? std::optional(head) : std::nullopt;
}

bool read_lz4_frame(const Lz4FrameHead& head, ByteView rest, ByteSpan page) {
  if (!head.compressed) std::memcpy(page.data(), rest.data(), page.size());
  if (head.compressed && !unpack_page(rest.first(head.data_size), page)) return false;
  const std::byte* const tail = rest.data() + head.data_size;
  return load_le<std::uint32_t>(tail) == 0 && load_le<std::uint32_t>(tail + 4) == content_checksum(page);
}

}  // namespace sluice::ltx
