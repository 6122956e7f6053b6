#include "storage/sqlite/checksum_vfs.h"

#include <algorithm>
#include <array>

#include "storage/ltx/checksum.h"
#include "storage/sqlite/database_header.h"
#include "storage/sqlite/wal_format.h"

namespace sluice::sqlite {
namespace {

// cksmCompute() is the WAL's checksum over little-endian words.
std::array<std::byte, kVfsChecksumSize> vfs_checksum(ByteView page) {
  const WalChecksum sum = wal_checksum(false, page.first(page.size() - kVfsChecksumSize), {});
  std::array<std::byte, kVfsChecksumSize> bytes{};
  store_le(bytes.data(), sum.s0);
  store_le(bytes.data() + 4, sum.s1);
  return bytes;
}

}  // namespace

bool uses_checksum_vfs(ByteView first_page) {
  const auto header = parse_database_header(first_page);
  return header.has_value() && header->reserved_bytes == kVfsChecksumSize &&
         header->page_size == first_page.size() &&
         std::ranges::equal(vfs_checksum(first_page), first_page.last(kVfsChecksumSize));
}

Result<bool> uses_checksum_vfs(const File& database, std::uint32_t page_size) {
  Bytes page(page_size);
  TRY_ASSIGN(const std::size_t n, database.read_at(0, page));
  return uses_checksum_vfs(ByteView(page).first(n));
}

void set_vfs_checksum(ByteSpan page) {
  const auto sum = vfs_checksum(page);
  std::ranges::copy(sum, page.last(kVfsChecksumSize).begin());
}

bool match_logged_page(Pgno pgno, ByteSpan page, Checksum logged) {
  if (ltx::page_checksum(pgno, page) == logged) return true;
  auto other = vfs_checksum(page);
  std::ranges::swap_ranges(other, page.last(kVfsChecksumSize));
  if (ltx::page_checksum(pgno, page) == logged) return true;
  std::ranges::swap_ranges(other, page.last(kVfsChecksumSize));
  return false;
}

}  // namespace sluice::sqlite
