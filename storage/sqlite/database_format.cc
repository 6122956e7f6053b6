#include "storage/sqlite/database_format.h"

#include <algorithm>
#include <array>
#include <bitset>

namespace sluice::sqlite {
namespace {

std::uint32_t pages_in_bytes(std::uint64_t bytes, std::uint32_t page_size) {
  return static_cast<std::uint32_t>(
      std::min<std::uint64_t>((bytes + page_size - 1) / page_size, UINT32_MAX - 1));
}

}  // namespace

// SQLite keeps bytes 72 to 91 of the header zero. The 412 bytes after the header have 205 distinct values on
// average if they are random, with a standard deviation of 5.
bool looks_encrypted(ByteView head) {
  constexpr std::size_t kMinDistinctValues = 150;
  if (head.size() < kHeadSize || all_zero(head.subspan(72, 20))) return false;
  std::bitset<256> seen;
  for (const std::byte value : head.first(kHeadSize).subspan(kDatabaseHeaderSize))
    seen.set(std::to_integer<std::size_t>(value));
  return seen.count() >= kMinDistinctValues;
}

bool may_be_encrypted_database(ByteView head, std::uint64_t file_size) {
  return file_size % kHeadSize == 0 && looks_encrypted(head);
}

Result<DatabaseFormat> describe_database(ByteView head, std::uint64_t file_size,
                                         std::uint32_t known_page_size) {
  DatabaseFormat format;
  format.encrypted = looks_encrypted(head);
  const auto header = parse_database_header(head);
  if (header.has_value()) {
    format.page_size = header->page_size;
    format.reserved_bytes = header->reserved_bytes;
    if (header->count_valid() && !format.encrypted) format.claimed_pages = header->page_count;
    format.journaling = header->is_wal() ? Journaling::wal : Journaling::rollback;
    if (header->read_version > 2) format.journaling = Journaling::foreign;
  } else {
    if (!format.encrypted) return header.error();
    if (!valid_page_size(known_page_size))
      return make_error(Errc::not_found, "the file appears to be encrypted, and its page size is unknown");
    format.page_size = known_page_size;
  }
  format.file_pages = pages_in_bytes(file_size, format.page_size);
  format.pages =
      format.claimed_pages != 0 ? std::min(format.claimed_pages, format.file_pages) : format.file_pages;
  return format;
}

Result<DatabaseFormat> describe_database(const File& file, std::uint32_t known_page_size) {
  std::array<std::byte, kHeadSize> head{};
  TRY_ASSIGN(const std::size_t n, file.read_at(0, head));
  TRY_ASSIGN(const std::uint64_t size, file.size());
  return describe_database(ByteView(head).first(n), size, known_page_size);
}

bool is_rollback_database(ByteView head) {
  const auto format = describe_database(head, head.size(), 0);
  return format.has_value() && format->journaling == Journaling::rollback && !format->encrypted;
}

std::uint32_t max_pages(std::uint64_t file_size, std::uint32_t page_size, std::uint32_t frames) {
  constexpr std::uint64_t kLockPageBytes = 65536;  // that page is never written
  return pages_in_bytes(file_size + kLockPageBytes + std::uint64_t{frames} * page_size, page_size);
}

}  // namespace sluice::sqlite
