// A change set whose pages are compressed with their previous versions as dictionaries (decision 0037). It
// only crosses the network; logs and backups keep LTX images.
//
//   u64 big-endian   the node id of the LTX header
//   for each page, in ascending order:
//     uvarint        the page number minus the previous one, or minus 0
//     uvarint        2 * the length of the block, plus 1 if the receiver has a previous version
//     block          in the LZ4 block format
//
// The dictionary of a block is the last kDeltaWindowBytes of the previous versions so far, including its own.
// When SQLite splits a page, cells move between the pages of one change set.
#pragma once

#include "base/bytes.h"
#include "base/function_ref.h"
#include "storage/ltx/format.h"

namespace sluice::ltx {

/// Or one page, if that is larger.
inline constexpr std::size_t kDeltaWindowBytes = 16u << 10;

/// Not thread-safe.
class DeltaEncoder {
 public:
  explicit DeltaEncoder(std::uint64_t node_id);
  /// Pages come in ascending order. `previous` has the size of `page`, or is empty if the receiver lacks it.
  void add_page(Pgno pgno, ByteView page, ByteView previous);
  std::size_t size() const { return bytes_.size(); }
  Bytes take() { return std::move(bytes_); }

 private:
  Bytes bytes_;
  Bytes block_;
  Bytes window_;
  Pgno last_;
};

/// The most bytes of pages that a delta may have.
inline constexpr std::size_t kMaxDeltaPageBytes = 8u << 20;

/// Returns the LTX image of the untrusted `delta`. It gets `header`, except for the node id, and the checksum
/// `post_apply`, which the caller still has to verify. `read_previous` fills the previous version of a page,
/// and its error ends the call. Errc::corrupt if the delta is malformed. Thread-safe.
Result<Bytes> expand_delta(ByteView delta, Header header, Checksum post_apply,
                           FunctionRef<Result<void>(Pgno, ByteSpan)> read_previous);

}  // namespace sluice::ltx
