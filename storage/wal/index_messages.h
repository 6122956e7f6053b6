// Messages between the node and its wal-index process (wal_index_process.h), one per SOCK_SEQPACKET packet.
// Both sides run the same binary, so the format has native byte order and no version.
#pragma once

#include <array>
#include <cstdint>

#include "storage/sqlite/wal_index.h"

namespace sluice::storage {

enum class IndexOp : std::uint32_t {
  map,      ///< map `count` blocks; the first request for a file carries its descriptor
  forget,   ///< unmap and close the file
  append,   ///< add `count` page numbers, starting at frame `first`
  publish,  ///< like append, and also write `header` and `words`
  store,    ///< write `words`
  erase,    ///< erase the header
};

/// Followed by `count` page numbers (append, publish).
struct IndexRequest {
  IndexOp op{};
  std::uint32_t file = 0;
  std::uint32_t first = 0;
  std::uint32_t count = 0;
  std::uint32_t stores = 0;
  std::array<std::uint32_t, 14> words{};  ///< pairs of IndexWord and value
  sqlite::WalIndexHeader header;
};

inline constexpr std::uint32_t kIndexDone = 0xffffffff;

struct IndexReply {
  std::uint32_t code = kIndexDone;  ///< else an Errc
  std::array<char, 124> message{};
};

/// Maximum page numbers per packet. Keeps a packet well below the default socket buffer size.
inline constexpr std::uint32_t kIndexPagesAtOnce = 8192;

}  // namespace sluice::storage
