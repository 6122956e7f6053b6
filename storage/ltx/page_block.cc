#include "storage/ltx/page_block.h"

#include <lz4.h>

#include <vector>

#include "base/check.h"

namespace sluice::ltx {
namespace {

/// On text rows of 1 kB, LZ4 acceleration 2 takes 9.5 us per page instead of 11.3, for 3% more bytes.
constexpr int kAcceleration = 2;

}  // namespace

std::size_t packed_bound(std::uint32_t page_size) {
  return static_cast<std::size_t>(LZ4_compressBound(static_cast<int>(page_size)));
}

std::size_t pack_page(ByteView page, ByteSpan block) {
  thread_local std::vector<std::byte> state(static_cast<std::size_t>(LZ4_sizeofState()));
  const int packed = LZ4_compress_fast_extState(
      state.data(), reinterpret_cast<const char*>(page.data()), reinterpret_cast<char*>(block.data()),
      static_cast<int>(page.size()), static_cast<int>(block.size()), kAcceleration);
  CHECK(packed > 0);  // the bound is enough for any input
  return static_cast<std::size_t>(packed);
}

bool unpack_page(ByteView block, ByteSpan page) {
  const int size = static_cast<int>(page.size());
  return LZ4_decompress_safe(reinterpret_cast<const char*>(block.data()),
                             reinterpret_cast<char*>(page.data()), static_cast<int>(block.size()),
                             size) == size;
}

}  // namespace sluice::ltx
