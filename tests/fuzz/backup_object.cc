// Reads arbitrary bytes as an object of a backup, both front to back and through its page index. If the
// decoder accepts the object, the two ways must give the same pages.
#include <map>

#include "base/check.h"
#include "storage/ltx/decoder.h"

using namespace sluice;

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  constexpr std::size_t kMaxPages = 128;
  const ByteView image(reinterpret_cast<const std::byte*>(data), size);
  ltx::Decoder decoder(ltx::memory_source(image), size, ltx::Dialect::backup, 64);
  if (decoder.begin().has_error()) return 0;
  std::map<Pgno, Bytes> pages;
  Result<const ltx::Decoder::Page*> next = decoder.next();
  for (; next.has_value() && *next != nullptr && pages.size() < kMaxPages; next = decoder.next())
    pages[(*next)->pgno].assign((*next)->content.begin(), (*next)->content.end());
  const bool is_valid = next.has_value() && *next == nullptr;

  const auto index = ltx::read_page_index(ltx::memory_source(image), size);
  CHECK(!is_valid || (index.has_value() && index->size() == pages.size()));
  if (index.has_error()) return 0;
  Bytes page(decoder.progress().header.page_size);
  for (const ltx::IndexEntry& entry : *index) {
    CHECK(entry.offset + entry.length <= size);
    const Result<void> decoded =
        ltx::decode_page(image.subspan(entry.offset, entry.length), entry.pgno, page);
    CHECK(!is_valid || (decoded.has_value() && page == pages.at(entry.pgno)));
  }
  return 0;
}
