#include "storage/ltx/decoder.h"

#include <algorithm>
#include <cstring>
#include <optional>

#include "storage/ltx/lz4_frame.h"
#include "storage/ltx/page_block.h"
#include "storage/ltx/page_rules.h"

namespace sluice::ltx {
namespace {

/// The smallest valid image: header, terminator, empty index with its length, trailer.
constexpr std::uint64_t kMinImageSize = kHeaderSize + kPageHeaderSize + 1 + 8 + kTrailerSize;

Error corrupt(std::uint64_t offset, const std::string& what) {
  return make_error(Errc::corrupt, fmt::format("LTX image at byte {}: {}", offset, what));
}

/// Reads an image front to back through a window, or all of one that is in memory.
class Reader {
 public:
  Reader(Source source, std::uint64_t size, std::size_t window_bytes)
      : source_(std::move(source)), size_(size), window_bytes_(window_bytes) {}
  explicit Reader(ByteView image) : size_(image.size()), view_(image) {}

  std::uint64_t size() const { return size_; }
  /// Requires a source, and that nothing has been read.
  void skip_to(std::uint64_t offset) { window_at_ = offset; }
  std::uint64_t position() const { return window_at_ + used_; }
  std::uint64_t left() const { return size_ - position(); }

  /// The next `n` (<= kPieceSize) bytes; valid until the next call.
  Result<ByteView> take(std::size_t n) {
    if (n > left()) return corrupt(position(), "the image ends too early");
    if (n > view_.size() - used_) TRY(refill(n));
    const ByteView view = view_.subspan(used_, n);
    used_ += n;
    return view;
  }

 private:
  Result<void> refill(std::size_t need) {
    const std::size_t kept = view_.size() - used_;
    const std::uint64_t from = window_at_ + view_.size();
    const std::size_t want =
        static_cast<std::size_t>(std::min<std::uint64_t>(std::max(need, window_bytes_), size_ - from + kept));
    if (window_.size() < want) {
      Bytes larger(want);
      if (kept > 0) std::memcpy(larger.data(), window_.data() + used_, kept);
      window_ = std::move(larger);
    } else if (kept > 0) {
      std::memmove(window_.data(), window_.data() + used_, kept);
    }
    window_at_ += used_;
    used_ = 0;
    view_ = ByteView(window_).first(kept);
    TRY(source_(from, ByteSpan(window_).subspan(kept, want - kept)));
    view_ = ByteView(window_).first(want);
    return {};
  }

  Source source_;  ///< empty: everything is in view_
  std::uint64_t size_;
  std::size_t window_bytes_ = 0;
  Bytes window_;
  ByteView view_;                ///< the buffered part of the image
  std::uint64_t window_at_ = 0;  ///< offset in the image of view_[0]
  std::size_t used_ = 0;
};

/// Reads a page in LTX's block form: a size and an LZ4 block. Adds the size to `crc`, and returns the block.
Result<ByteView> read_block_page(Reader& reader, Crc64& crc, ByteSpan page) {
  const std::uint64_t offset = reader.position();
  TRY_ASSIGN(const ByteView field, reader.take(4));
  crc.update(field);
  const auto packed = load_be<std::uint32_t>(field.data());
  if (packed == 0 || packed > packed_bound(static_cast<std::uint32_t>(page.size())))
    return corrupt(offset, fmt::format("compressed size {} for a page of {}", packed, page.size()));
  TRY_ASSIGN(const ByteView block, reader.take(packed));
  if (!unpack_page(block, page)) return corrupt(offset, "the LZ4 block does not hold one page");
  return block;
}

/// Reads a page in LTX's frame form. Returns its LZ4 block, which is empty for an uncompressed page.
Result<ByteView> read_frame_page(Reader& reader, ByteSpan page) {
  const std::uint64_t offset = reader.position();
  TRY_ASSIGN(const ByteView bytes, reader.take(kLz4FrameHeadSize));
  const auto head = parse_lz4_frame_head(bytes, page.size());
  if (!head) return corrupt(offset, "the page is not in an LZ4 frame");
  TRY_ASSIGN(const ByteView rest, reader.take(head->data_size + kLz4FrameTailSize));
  if (!read_lz4_frame(*head, rest, page)) return corrupt(offset, "the LZ4 frame is damaged");
  return rest.first(head->compressed ? head->data_size : 0);
}

/// Reads the bytes that follow a page header with `flags`.
Result<ByteView> read_page_content(Reader& reader, std::uint16_t flags, Dialect dialect, Crc64& crc,
                                   ByteSpan page) {
  if (flags == kPageFlagSized) return read_block_page(reader, crc, page);
  if (flags == 0 && dialect == Dialect::backup) return read_frame_page(reader, page);
  return corrupt(reader.position() - kPageHeaderSize,
                 fmt::format("page flags {:#x}; only block-compressed pages ({:#x}) are supported", flags,
                             kPageFlagSized));
}

Result<void> check_size(std::uint64_t size) {
  if (size < kMinImageSize) return corrupt(0, fmt::format("{} bytes are too few for an image", size));
  return {};
}

Result<Decoded> visit_pages(Decoder decoder, PageVisitor visit) {
  TRY(decoder.begin());
  for (;;) {
    TRY_ASSIGN(const Decoder::Page* page, decoder.next());
    if (page == nullptr) return decoder.decoded();
    TRY(visit(page->pgno, page->content));
  }
}

}  // namespace

class Decoder::Impl {
 public:
  Impl(Reader reader, Dialect dialect) : reader_(std::move(reader)), dialect_(dialect) {}

  Result<void> begin() {
    TRY(check_size(reader_.size()));
    TRY_ASSIGN(const ByteView head, take_summed(kHeaderSize));
    TRY_ASSIGN(progress_.header, parse_header(head, dialect_));
    progress_.offset = kHeaderSize;
    prepare();
    return {};
  }

  Result<void> resume(const Progress& progress) {
    TRY(validate(progress.header));
    if (progress.offset > reader_.size()) return corrupt(progress.offset, "the image ends too early");
    progress_ = progress;
    reader_.skip_to(progress.offset);
    prepare();
    return {};
  }

  Result<const Page*> next() {
    const std::uint64_t offset = reader_.position();
    TRY_ASSIGN(const ByteView head, take_summed(kPageHeaderSize));
    if (all_zero(head)) {
      if (const std::string wrong = rules_->end(); !wrong.empty()) return corrupt(reader_.position(), wrong);
      TRY(read_index());
      TRY(read_trailer());
      return static_cast<const Page*>(nullptr);
    }
    const Pgno pgno(load_be<std::uint32_t>(head.data()));
    const auto flags = load_be<std::uint16_t>(head.data() + 4);
    if (const std::string wrong = rules_->next(pgno); !wrong.empty()) return corrupt(offset, wrong);
    TRY_ASSIGN(const ByteView block, read_page_content(reader_, flags, dialect_, progress_.crc, content_));
    progress_.crc.update(content_);
    // Only a snapshot's post-apply checksum is that of its own pages.
    if (progress_.header.is_snapshot() && !progress_.header.no_checksum())
      progress_.database.add(pgno, content_);
    note_indexed(pgno, offset);
    progress_.offset = reader_.position();
    progress_.last = pgno;
    ++progress_.pages;
    page_ = {pgno, content_, block};
    return &page_;
  }

  const Progress& progress() const { return progress_; }
  Decoded decoded() const { return {progress_.header, trailer_, progress_.pages}; }

 private:
  void prepare() {
    rules_.emplace(progress_.header, progress_.last);
    content_.resize(progress_.header.page_size);
  }

  Result<ByteView> take_summed(std::size_t n) {
    TRY_ASSIGN(const ByteView view, reader_.take(n));
    progress_.crc.update(view);
    return view;
  }

  void note_indexed(Pgno pgno, std::uint64_t offset) {
    std::byte entry[kMaxIndexEntry];
    const std::size_t n = put_index_entry(entry, pgno, offset, reader_.position() - offset);
    progress_.index_crc.update(ByteView(entry, n));
    progress_.index_size += n;
  }

  /// The index must match the decoded pages. Comparing its length and CRC-64 uses constant memory and is as
  /// strong as the file checksum.
  Result<void> read_index() {
    const std::uint64_t offset = reader_.position();
    const std::byte end_mark[1] = {};
    progress_.index_crc.update(end_mark);
    progress_.index_size += sizeof end_mark;
    if (reader_.left() != progress_.index_size + 8 + kTrailerSize) {
      return corrupt(offset, fmt::format("{} bytes follow the pages, expected {} for the index and trailer",
                                         reader_.left(), progress_.index_size + 8 + kTrailerSize));
    }
    Crc64 actual;
    for (std::uint64_t left = progress_.index_size; left > 0;) {
      const std::size_t n = static_cast<std::size_t>(std::min<std::uint64_t>(left, kPieceSize));
      TRY_ASSIGN(const ByteView piece, take_summed(n));
      actual.update(piece);
      left -= n;
    }
    TRY_ASSIGN(const ByteView length, take_summed(8));
    if (actual.value() != progress_.index_crc.value() ||
        load_be<std::uint64_t>(length.data()) != progress_.index_size) {
      return corrupt(offset, "the page index does not match the pages");
    }
    return {};
  }

  Result<void> read_trailer() {
    const std::uint64_t offset = reader_.position();
    TRY_ASSIGN(const ByteView tail, reader_.take(kTrailerSize));
    progress_.crc.update(tail.first(8));
    const Trailer trailer = parse_trailer(tail);
    if (trailer.file_checksum != (kEmptyChecksum.value() | progress_.crc.value())) {
      return corrupt(offset, "the file checksum does not match");
    }
    const Header& header = progress_.header;
    if (const std::string wrong = check_post_apply(header, trailer.post_apply_checksum); !wrong.empty()) {
      return corrupt(offset, wrong);
    }
    if (header.is_snapshot() && !header.no_checksum() &&
        !progress_.database.matches(Checksum(trailer.post_apply_checksum))) {
      return corrupt(offset, "the post-apply checksum is not that of the snapshot's pages");
    }
    trailer_ = trailer;
    return {};
  }

  Reader reader_;
  const Dialect dialect_;
  Progress progress_;
  std::optional<PageRules> rules_;
  Bytes content_;
  Page page_;
  Trailer trailer_;
};

Decoder::Decoder(Source source, std::uint64_t size, Dialect dialect, std::size_t window_bytes)
    : impl_(std::make_unique<Impl>(Reader(std::move(source), size, window_bytes), dialect)) {}
Decoder::Decoder(ByteView image) : impl_(std::make_unique<Impl>(Reader(image), Dialect::change_set)) {}
Decoder::~Decoder() = default;
Decoder::Decoder(Decoder&&) noexcept = default;

Result<void> Decoder::begin() {
  return impl_->begin();
}
Result<void> Decoder::resume(const Progress& progress) {
  return impl_->resume(progress);
}
Result<const Decoder::Page*> Decoder::next() {
  return impl_->next();
}
const Decoder::Progress& Decoder::progress() const {
  return impl_->progress();
}
Decoded Decoder::decoded() const {
  return impl_->decoded();
}

Source memory_source(ByteView image) {
  return [image](std::uint64_t offset, ByteSpan out) -> Result<void> {
    if (offset > image.size() || out.size() > image.size() - offset)
      return corrupt(offset, "the image ends too early");
    if (!out.empty()) std::memcpy(out.data(), image.data() + offset, out.size());
    return {};
  };
}

Result<Decoded> decode(const Source& source, std::uint64_t size, PageVisitor visit) {
  return visit_pages(Decoder(source, size), visit);
}

Result<Decoded> decode(ByteView image, PageVisitor visit) {
  return visit_pages(Decoder(image), visit);
}

Result<Decoded> verify(const Source& source, std::uint64_t size) {
  return decode(source, size, [](Pgno, ByteView) -> Result<void> { return {}; });
}

Result<Decoded> peek(const Source& source, std::uint64_t size) {
  TRY(check_size(size));
  std::byte head[kHeaderSize];
  TRY(source(0, head));
  std::byte tail[kTrailerSize];
  TRY(source(size - kTrailerSize, tail));
  Decoded result;
  TRY_ASSIGN(result.header, parse_header(head));
  result.trailer = parse_trailer(tail);
  return result;
}

Result<std::vector<IndexEntry>> read_page_index(const Source& source, std::uint64_t size) {
  TRY(check_size(size));
  const std::uint64_t end = size - kTrailerSize - 8;
  std::byte length_field[8];
  TRY(source(end, length_field));
  const auto length = load_be<std::uint64_t>(length_field);
  if (length == 0 || length > end - kHeaderSize - kPageHeaderSize)
    return corrupt(end, "the page index has a wrong length");
  const std::uint64_t pages_end = end - length - kPageHeaderSize;
  std::vector<IndexEntry> entries;
  std::uint64_t expected = kHeaderSize;
  Bytes piece;
  for (std::uint64_t at = end - length; expected < pages_end;) {
    piece.resize(static_cast<std::size_t>(std::min<std::uint64_t>(kPieceSize, end - at)));
    TRY(source(at, piece));
    ByteView rest = piece;
    // Parse only entries that are completely in the buffer.
    while (expected < pages_end && (rest.size() >= kMaxIndexEntry || at + piece.size() == end)) {
      const std::uint64_t pgno = take_uvarint(rest);
      const std::uint64_t offset = take_uvarint(rest);
      const std::uint64_t bytes = take_uvarint(rest);
      const bool ascending = pgno > (entries.empty() ? 0 : entries.back().pgno.value()) && pgno <= UINT32_MAX;
      if (!ascending || offset != expected || bytes == 0 ||
          bytes > std::min<std::uint64_t>(kPieceSize, pages_end - offset))
        return corrupt(at, "the page index does not match the pages");
      entries.push_back({offset, static_cast<std::uint32_t>(bytes), Pgno(static_cast<std::uint32_t>(pgno))});
      expected += bytes;
    }
    at += piece.size() - rest.size();
  }
  return entries;
}

Result<void> decode_page(ByteView stored, Pgno pgno, ByteSpan page) {
  Reader reader(stored);
  TRY_ASSIGN(const ByteView head, reader.take(kPageHeaderSize));
  if (load_be<std::uint32_t>(head.data()) != pgno.value())
    return corrupt(0, fmt::format("page {} is not at its indexed offset", pgno));
  Crc64 unused;
  TRY(read_page_content(reader, load_be<std::uint16_t>(head.data() + 4), Dialect::backup, unused, page));
  return {};
}

}  // namespace sluice::ltx
