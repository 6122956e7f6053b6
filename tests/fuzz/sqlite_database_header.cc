// Fuzzes parse_database_header. An accepted header must have valid field values.
#include "base/check.h"
#include "storage/sqlite/database_format.h"

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  using namespace sluice;
  using namespace sluice::sqlite;
  const ByteView in(reinterpret_cast<const std::byte*>(data), size);
  const bool looks = looks_like_database(in);
  if (const auto format = describe_database(in, size, 1024); format.has_value()) {
    CHECK(valid_page_size(format->page_size) && format->pages != 0);
    CHECK(std::uint64_t{format->pages - 1} * format->page_size < size);
  }
  const auto header = parse_database_header(in);
  if (header.has_error()) {
    CHECK(header.error().code == Errc::corrupt && !header.error().message.empty());
    return 0;
  }
  CHECK(looks && valid_page_size(header->page_size));
  CHECK(header->page_size - header->reserved_bytes >= 480);
  CHECK(header->count_valid() || header->pages(size) == size / header->page_size);
  return 0;
}
