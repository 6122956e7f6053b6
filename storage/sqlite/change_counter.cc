#include "storage/sqlite/change_counter.h"

#include <algorithm>
#include <array>
#include <optional>

#include "base/os.h"
#include "storage/sqlite/checksum_vfs.h"
#include "storage/sqlite/database_format.h"
#include "storage/sqlite/database_header.h"

namespace sluice::sqlite {
namespace {

constexpr std::size_t kCounterOffset = 24;
/// The database size in the header is valid only while this field equals the counter.
constexpr std::size_t kValidForOffset = 92;

std::optional<DatabaseHeader> read_rollback_header(int fd) {
  std::array<std::byte, kHeadSize> head{};
  if (read_full(fd, 0, head, "a database").has_error() || !is_rollback_database(head)) return std::nullopt;
  return *parse_database_header(head);
}

}  // namespace

std::uint32_t next_change_counter(int fd, std::uint32_t shown) {
  const auto header = read_rollback_header(fd);
  return header ? std::max((shown != 0 ? shown : header->change_counter) + 1, 1u) : 0;
}

bool has_reached_change_counter(int fd, std::uint32_t shown) {
  const auto header = read_rollback_header(fd);
  return header && static_cast<std::int32_t>(header->change_counter - shown) >= 0;  // the counter wraps
}

bool continues_change_counter(ByteView page_one, std::uint32_t shown) {
  return page_one.size() >= kDatabaseHeaderSize &&
         load_be<std::uint32_t>(&page_one[kCounterOffset]) == shown + 1;
}

void show_change_counter(int fd, std::uint32_t shown, std::uint64_t offset, ByteSpan data) {
  const auto header = shown != 0 && offset < kMaxPageSize ? read_rollback_header(fd) : std::nullopt;
  if (!header || offset >= header->page_size) return;
  Bytes page(header->page_size);
  if (read_full(fd, 0, page, "a database").has_error()) return;
  const bool has_checksum = uses_checksum_vfs(page);
  if (header->version_valid_for == header->change_counter)
    store_be<std::uint32_t>(&page[kValidForOffset], shown);
  store_be<std::uint32_t>(&page[kCounterOffset], shown);
  if (has_checksum) set_vfs_checksum(page);
  const ByteView rest = ByteView(page).subspan(offset);
  std::ranges::copy(rest.first(std::min(rest.size(), data.size())), data.begin());
}

}  // namespace sluice::sqlite
