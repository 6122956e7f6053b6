// Edits pages as the input says, and checks that their delta expands to them. Also expands the input itself,
// and a damaged delta, which must give a valid image or an error.
#include <map>

#include "base/check.h"
#include "storage/ltx/decoder.h"
#include "storage/ltx/delta.h"
#include "tests/fuzz/fuzz_input.h"

using namespace sluice;

namespace {

constexpr std::uint32_t kPageSize = 512;
constexpr std::uint32_t kPages = 12;

Bytes previous_page(Pgno pgno) {
  Bytes page(kPageSize);
  for (std::size_t i = 0; i < page.size(); ++i) page[i] = static_cast<std::byte>(i * i * pgno.value() >> 3);
  return page;
}

Result<Bytes> expand(ByteView delta) {
  ltx::Header header;
  header.page_size = kPageSize;
  header.commit = kPages;
  header.min_txid = header.max_txid = Txid(2);
  header.pre_apply_checksum = kEmptyChecksum.value();
  auto image = ltx::expand_delta(delta, header, kEmptyChecksum, [](Pgno pgno, ByteSpan page) -> Result<void> {
    CHECK(pgno.value() >= 1 && pgno.value() <= kPages);
    std::ranges::copy(previous_page(pgno), page.begin());
    return {};
  });
  CHECK(image.has_value() ? ltx::verify(ltx::memory_source(*image), image->size()).has_value()
                          : image.error().code == Errc::corrupt);
  return image;
}

}  // namespace

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  (void)expand(std::as_bytes(std::span(data, size)));

  fuzz::Input in(data, size);
  std::map<Pgno, Bytes> pages;
  for (int edits = in.byte() % 20; edits > 0; --edits) {
    const Pgno pgno(1 + in.byte() % kPages);
    Bytes& page = pages.try_emplace(pgno, previous_page(pgno)).first->second;
    page[in.word16() % kPageSize] = static_cast<std::byte>(in.byte());
  }
  ltx::DeltaEncoder encoder(7);
  for (const auto& [pgno, page] : pages)
    encoder.add_page(pgno, page, in.byte() % 4 != 0 ? previous_page(pgno) : Bytes());
  Bytes delta = encoder.take();
  const auto image = expand(delta);
  CHECK(image.has_value());
  std::map<Pgno, Bytes> expanded;
  CHECK(ltx::decode(*image, [&](Pgno pgno, ByteView page) -> Result<void> {
          expanded.emplace(pgno, Bytes(page.begin(), page.end()));
          return {};
        }).has_value());
  CHECK(expanded == pages);

  delta[in.word16() % delta.size()] ^= static_cast<std::byte>(in.byte());
  (void)expand(ByteView(delta).first(delta.size() - in.byte() % 8));
  return 0;
}
