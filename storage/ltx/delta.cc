#include "storage/ltx/delta.h"

#include <lz4.h>

#include <algorithm>
#include <utility>

#include "base/check.h"
#include "storage/ltx/encoder.h"
#include "storage/ltx/page_block.h"
#include "storage/ltx/page_rules.h"

namespace sluice::ltx {
namespace {

constexpr std::size_t kMaxDictionaryBytes = 65520;

void append_uvarint(Bytes& out, std::uint64_t value) {
  std::byte encoded[10];
  out.insert(out.end(), encoded, encoded + put_uvarint(encoded, value));
}

/// An LZ4 match reaches 65,535 bytes back, which is one too few for the same offset in a page of 64 KiB.
ByteView dictionary_of(ByteView window) {
  return window.first(std::min(window.size(), kMaxDictionaryBytes));
}

std::size_t pack_with_dictionary(ByteView page, ByteView window, ByteSpan block) {
  const ByteView dictionary = dictionary_of(window);
  thread_local LZ4_stream_t stream;
  LZ4_initStream(&stream, sizeof stream);
  LZ4_loadDict(&stream, reinterpret_cast<const char*>(dictionary.data()),
               static_cast<int>(dictionary.size()));
  const int packed = LZ4_compress_fast_continue(
      &stream, reinterpret_cast<const char*>(page.data()), reinterpret_cast<char*>(block.data()),
      static_cast<int>(page.size()), static_cast<int>(block.size()), 1);
  CHECK(packed > 0);  // the bound is enough for any input
  return static_cast<std::size_t>(packed);
}

/// Returns the space for the next previous version, at the end of `window`.
ByteSpan slide_window(Bytes& window, std::size_t page_size) {
  if (!window.empty() && window.size() + page_size > kDeltaWindowBytes)
    window.erase(window.begin(), window.begin() + static_cast<std::ptrdiff_t>(page_size));
  window.resize(window.size() + page_size);
  return ByteSpan(window).last(page_size);
}

Error malformed_delta(const std::string& what) {
  return make_error(Errc::corrupt, "a delta is malformed: " + what);
}

}  // namespace

DeltaEncoder::DeltaEncoder(std::uint64_t node_id) : bytes_(8) {
  store_be<std::uint64_t>(bytes_.data(), node_id);
}

void DeltaEncoder::add_page(Pgno pgno, ByteView page, ByteView previous) {
  CHECK(pgno > last_ && (previous.empty() || previous.size() == page.size()));
  block_.resize(packed_bound(static_cast<std::uint32_t>(page.size())));
  if (!previous.empty()) std::ranges::copy(previous, slide_window(window_, page.size()).begin());
  // Loading a dictionary takes most of the time, and the page's own version is usually enough.
  std::size_t size = previous.empty() ? page.size() : pack_with_dictionary(page, previous, block_);
  if (previous.empty() || (size > page.size() / 16 && window_.size() > page.size()))
    size = window_.empty() ? pack_page(page, block_) : pack_with_dictionary(page, window_, block_);
  append_uvarint(bytes_, pgno.value() - std::exchange(last_, pgno).value());
  append_uvarint(bytes_, 2 * size + (previous.empty() ? 0 : 1));
  bytes_.insert(bytes_.end(), block_.begin(), block_.begin() + static_cast<std::ptrdiff_t>(size));
}

Result<Bytes> expand_delta(ByteView delta, Header header, Checksum post_apply,
                           FunctionRef<Result<void>(Pgno, ByteSpan)> read_previous) {
  if (delta.size() < 8) return malformed_delta("it is too short");
  header.node_id = load_be<std::uint64_t>(delta.data());
  const auto checked = [](const auto& step) {
    return step.has_error() ? malformed_delta(step.error().message) : Result<void>();
  };
  Bytes image;
  Encoder encoder;
  TRY(checked(encoder.begin(header, [&image](ByteView piece) -> Result<void> {
    image.insert(image.end(), piece.begin(), piece.end());
    return {};
  })));
  Bytes page(header.page_size);
  Bytes window;
  std::uint64_t number = 0;
  for (ByteView rest = delta.subspan(8); !rest.empty();) {
    const std::uint64_t step = take_uvarint(rest);
    const std::uint64_t length = take_uvarint(rest);
    if (length / 2 == 0 || length / 2 > rest.size()) return malformed_delta("it ends inside a page");
    if (step == 0 || step > header.commit - number) return malformed_delta("a page number is out of range");
    number += step;
    if ((encoder.pages_written() + 1) * page.size() > kMaxDeltaPageBytes)
      return malformed_delta("it is too large");
    const Pgno pgno(static_cast<std::uint32_t>(number));
    if (length % 2 != 0) TRY(read_previous(pgno, slide_window(window, page.size())));
    const int size = static_cast<int>(page.size());
    if (LZ4_decompress_safe_usingDict(reinterpret_cast<const char*>(rest.data()),
                                      reinterpret_cast<char*>(page.data()), static_cast<int>(length / 2),
                                      size, reinterpret_cast<const char*>(window.data()),
                                      static_cast<int>(dictionary_of(window).size())) != size)
      return malformed_delta(fmt::format("page {} cannot be decompressed", number));
    TRY(checked(encoder.add_page(pgno, page)));
    rest = rest.subspan(length / 2);
  }
  TRY(checked(encoder.finish(post_apply)));
  return image;
}

}  // namespace sluice::ltx
