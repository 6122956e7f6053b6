// Tells a database from a file that only claims many pages (StoreOptions::refuses_sparse_databases).
#pragma once

#include <unistd.h>

#include <cstdint>

namespace sluice::sqlite {

/// The size of the file without its holes. Moves the descriptor's offset.
inline std::uint64_t data_bytes(int fd) {
  std::uint64_t bytes = 0;
  for (off_t data = 0, hole = 0;
       (data = ::lseek(fd, hole, SEEK_DATA)) >= 0 && (hole = ::lseek(fd, data, SEEK_HOLE)) > data;)
    bytes += static_cast<std::uint64_t>(hole - data);
  return bytes;
}

/// The most pages that a file with that much data may claim. It is generous, because a file system that
/// compresses stores SQLite's free pages as holes.
inline std::uint64_t most_plausible_pages(std::uint64_t data_bytes, std::uint32_t page_size) {
  constexpr std::uint64_t kAlwaysAllowedPages = 1 << 16;
  constexpr std::uint64_t kPagesPerWrittenPage = 256;
  return kAlwaysAllowedPages + kPagesPerWrittenPage * (data_bytes / page_size);
}

}  // namespace sluice::sqlite
