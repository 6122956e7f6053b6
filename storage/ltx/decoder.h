// Reads and verifies an LTX image. The input is untrusted: every length is checked before use.
#pragma once

#include <functional>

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

/// Decodes an image of `size` bytes. Checks the header, page order and rules, LZ4 blocks, page index,
/// terminator, file checksum and, for snapshots with checksums, the post-apply checksum. Calls `visit` for
/// each page in ascending order *before* verifying the file checksum, so the caller must be able to discard
/// the pages. Reads at most 1 MiB at a time. Returns Errc::corrupt for any violation, or `visit`'s error.
Result<Decoded> decode(const Source& source, std::uint64_t size, PageVisitor visit);

/// The same for an image in memory, which is not copied.
Result<Decoded> decode(ByteView image, PageVisitor visit);

/// decode() without a visitor.
Result<Decoded> verify(const Source& source, std::uint64_t size);

/// Reads only the header and trailer, and validates only the header.
Result<Decoded> peek(const Source& source, std::uint64_t size);

}  // namespace sluice::ltx
