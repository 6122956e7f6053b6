#include "storage/ltx/encoder.h"

#include <cstring>
#include <optional>
#include <vector>

#include "base/check.h"
#include "storage/ltx/lz4_frame.h"
#include "storage/ltx/page_block.h"
#include "storage/ltx/page_rules.h"

namespace sluice::ltx {
namespace {

/// Below the size from which malloc() maps memory, because a replica makes an encoder for each delta.
constexpr std::size_t kBufferSize = kPieceSize / 2;
/// Larger buffers are freed after each image, so that an idle database uses little memory.
constexpr std::size_t kKeepIndexBytes = 64 * 1024;
constexpr std::uint64_t kKeepBufferBytes = 256 * 1024;

Error refused(const std::string& rule) {
  return make_error(Errc::invalid_argument, "LTX encoder: " + rule);
}

}  // namespace

struct Encoder::State {
  Bytes packed;  ///< of the page that is being added
  std::unique_ptr<std::byte[]>
      buffer;  ///< kBufferSize bytes, left uninitialised so that small images touch little of it
  std::size_t used = 0;
  std::vector<std::byte> index;

  bool open = false;
  Header header;
  Dialect dialect = Dialect::change_set;
  Sink sink;
  std::optional<PageRules> rules;
  Crc64 crc;
  std::uint64_t flushed = 0;
  std::uint32_t pages = 0;

  std::uint64_t position() const { return flushed + used; }

  Result<void> flush() {
    if (used == 0) return {};
    TRY(sink(ByteView(buffer.get(), used)));
    flushed += used;
    used = 0;
    return {};
  }

  Result<void> reserve_space(std::size_t n) {
    if (used + n > kBufferSize) return flush();
    return {};
  }

  /// Appends and adds to the file checksum.
  Result<void> put(ByteView data) {
    crc.update(data);
    while (!data.empty()) {
      if (used == kBufferSize) TRY(flush());
      const std::size_t n = std::min(data.size(), kBufferSize - used);
      std::memcpy(buffer.get() + used, data.data(), n);
      used += n;
      data = data.subspan(n);
    }
    return {};
  }

  void release_large_buffers() {
    if (index.capacity() > kKeepIndexBytes) index = {};
    if (position() > kKeepBufferBytes) buffer.reset();
    sink = nullptr;
    open = false;
  }

  Result<void> put_page(Pgno pgno, ByteView page, ByteView block) {
    TRY(reserve_space(kFrameHeadSize + kLz4FrameOverhead + block.size()));
    const std::uint64_t offset = position();
    std::byte* const head = buffer.get() + used;
    store_be<std::uint32_t>(head, pgno.value());
    std::size_t length = 0;
    if (dialect == Dialect::backup) {
      store_be<std::uint16_t>(head + 4, 0);
      length = kPageHeaderSize + write_lz4_frame(page, block, head + kPageHeaderSize);
      crc.update(ByteView(head, kPageHeaderSize));
    } else {
      store_be<std::uint16_t>(head + 4, kPageFlagSized);
      store_be<std::uint32_t>(head + kPageHeaderSize, static_cast<std::uint32_t>(block.size()));
      std::memcpy(head + kFrameHeadSize, block.data(), block.size());
      length = kFrameHeadSize + block.size();
      crc.update(ByteView(head, kFrameHeadSize));
    }
    crc.update(page);
    used += length;

    std::byte entry[kMaxIndexEntry];
    const std::size_t n = put_index_entry(entry, pgno, offset, length);
    index.insert(index.end(), entry, entry + n);
    return {};
  }
};

Encoder::Encoder() : state_(std::make_unique<State>()) {}
Encoder::~Encoder() = default;

Result<void> Encoder::begin(const Header& header, Sink sink, Dialect dialect) {
  State& s = *state_;
  s.open = false;
  if (auto valid = validate(header); valid.has_error()) return refused(valid.error().message);
  if (!s.buffer) s.buffer = std::make_unique_for_overwrite<std::byte[]>(kBufferSize);
  s.used = 0;
  s.index.clear();
  s.header = header;
  s.dialect = dialect;
  s.sink = std::move(sink);
  s.rules.emplace(header);
  s.crc = {};
  s.flushed = 0;
  s.pages = 0;
  std::byte head[kHeaderSize];
  write_header(header, head);
  TRY(s.put(head));
  s.open = true;
  return {};
}

Result<void> Encoder::add_page(Pgno pgno, ByteView page, ByteView block) {
  State& s = *state_;
  CHECK(s.open);
  if (page.size() != s.header.page_size) {
    return refused(fmt::format("page {} has {} bytes, not {}", pgno, page.size(), s.header.page_size));
  }
  if (const std::string wrong = s.rules->next(pgno); !wrong.empty()) return refused(wrong);

  ++s.pages;
  if (!block.empty()) return s.put_page(pgno, page, block);
  s.packed.resize(packed_bound(s.header.page_size));
  return s.put_page(pgno, page, ByteView(s.packed).first(pack_page(page, s.packed)));
}

Result<Trailer> Encoder::finish(Checksum post_apply) {
  State& s = *state_;
  CHECK(s.open);
  if (const std::string wrong = s.rules->end(); !wrong.empty()) return refused(wrong);
  if (const std::string wrong = check_post_apply(s.header, post_apply.value()); !wrong.empty())
    return refused(wrong);

  const std::byte terminator[kPageHeaderSize] = {};
  TRY(s.put(terminator));
  s.index.push_back(std::byte{0});
  TRY(s.put(s.index));
  std::byte tail[8 + kTrailerSize];
  store_be<std::uint64_t>(tail, s.index.size());
  TRY(s.put(ByteView(tail, 8)));

  Trailer trailer;
  trailer.post_apply_checksum = post_apply.value();
  write_trailer(trailer, ByteSpan(tail).subspan(8));
  s.crc.update(ByteView(tail).subspan(8, 8));
  trailer.file_checksum = kEmptyChecksum.value() | s.crc.value();
  write_trailer(trailer, ByteSpan(tail).subspan(8));
  TRY(s.put(ByteView(tail).subspan(8)));  // its own checksum no longer matters
  TRY(s.flush());
  s.release_large_buffers();
  return trailer;
}

std::uint64_t Encoder::bytes_written() const {
  return state_->position();
}
std::uint32_t Encoder::pages_written() const {
  return state_->pages;
}

}  // namespace sluice::ltx
