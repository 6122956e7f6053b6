// Reads and verifies an LTX image. The input is untrusted: every length is checked before use.
#pragma once

#include <functional>
#include <memory>
#include <vector>

#include "base/errors.h"
#include "base/function_ref.h"
#include "storage/ltx/checksum.h"
#include "storage/ltx/format.h"

namespace sluice::ltx {

/// Random access to the bytes of an image: fills `out` from `offset`, or fails. Short data is Errc::corrupt.
using Source = std::function<Result<void>(std::uint64_t offset, ByteSpan out)>;
Source memory_source(ByteView image);
/// The image at byte `start` of a File. The Source keeps a copy of `file`, a raw or a shared pointer.
template <class FilePointer>
Source file_source(FilePointer file, std::uint64_t start = 0) {
  return [file, start](std::uint64_t offset, ByteSpan out) -> Result<void> {
    TRY_ASSIGN(const std::size_t n, file->read_at(start + offset, out));
    if (n != out.size()) return make_error(Errc::corrupt, file->path() + " ends inside a record");
    return {};
  };
}

using PageVisitor = FunctionRef<Result<void>(Pgno pgno, ByteView page)>;

struct Decoded {
  Header header;
  Trailer trailer;
  std::uint32_t pages = 0;
};

/// Reads an image front to back. Checks the header, page order and rules, LZ4 blocks, page index, terminator,
/// file checksum and, for snapshots with checksums, the post-apply checksum. It returns each page *before* it
/// verifies the file checksum, so the caller must be able to discard the pages. Any violation is
/// Errc::corrupt. Not thread-safe.
class Decoder {
 public:
  /// The views are valid until the next call of next().
  struct Page {
    Pgno pgno;
    ByteView content;
    ByteView block;  ///< the content as an LZ4 block; empty if the image stores it uncompressed
  };
  /// The state between two pages. Trivially copyable, so that another process can resume from it.
  struct Progress {
    Header header;
    std::uint64_t offset = 0;  ///< of the next page in the image
    Crc64 crc;
    Crc64 index_crc;
    std::uint64_t index_size = 0;
    SnapshotCheck database;
    Pgno last;
    std::uint32_t pages = 0;
  };

  /// Reads `window_bytes` from `source` at a time, at ascending offsets.
  Decoder(Source source, std::uint64_t size, Dialect dialect = Dialect::change_set,
          std::size_t window_bytes = std::size_t{1} << 20);
  /// For a change set in memory, which is not copied.
  explicit Decoder(ByteView image);
  ~Decoder();
  Decoder(Decoder&&) noexcept;

  /// Reads the header. Call either this or resume() first.
  Result<void> begin();
  /// Continues from the progress() of another decoder of the same image.
  Result<void> resume(const Progress& progress);
  /// Returns the next page in ascending order, or nullptr once the whole image is verified.
  Result<const Page*> next();

  const Progress& progress() const;
  /// Complete once next() has returned nullptr.
  Decoded decoded() const;

 private:
  class Impl;
  std::unique_ptr<Impl> impl_;
};

/// Runs a Decoder over a change set, and calls `visit` for each page. Also returns the error of `visit`.
Result<Decoded> decode(const Source& source, std::uint64_t size, PageVisitor visit);

/// The same for an image in memory, which is not copied.
Result<Decoded> decode(ByteView image, PageVisitor visit);

/// decode() without a visitor.
Result<Decoded> verify(const Source& source, std::uint64_t size);

/// Reads only the header and trailer, and validates only the header.
Result<Decoded> peek(const Source& source, std::uint64_t size);

/// The place of one page in an image, in bytes.
struct IndexEntry {
  std::uint64_t offset = 0;
  std::uint32_t length = 0;
  Pgno pgno;
};
/// Reads only the page index, in ascending page order. Checks its structure, but not the file checksum.
Result<std::vector<IndexEntry>> read_page_index(const Source& source, std::uint64_t size);
/// Decompresses the bytes of one IndexEntry, in either form, into `page`.
Result<void> decode_page(ByteView stored, Pgno pgno, ByteSpan page);

}  // namespace sluice::ltx
