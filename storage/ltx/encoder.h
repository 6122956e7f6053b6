// Writes one LTX file image to a sink, page by page, in bounded memory (a few bytes per page for the page
// index).
#pragma once

#include <functional>
#include <memory>

#include "base/errors.h"
#include "storage/ltx/checksum.h"
#include "storage/ltx/format.h"

namespace sluice::ltx {

/// Receives an encoder's output in order, in pieces of up to about 1 MiB.
using Sink = std::function<Result<void>(ByteView)>;

/// Call begin(), add_page() in ascending page order, then finish(). After an error, only begin() may be
/// called; it resets the encoder and reuses its buffers. Not thread-safe.
class Encoder {
 public:
  Encoder();
  ~Encoder();
  Encoder(const Encoder&) = delete;
  Encoder& operator=(const Encoder&) = delete;

  /// Errc::invalid_argument if the header violates the specification.
  Result<void> begin(const Header& header, Sink sink, Dialect dialect = Dialect::change_set);
  /// Errc::invalid_argument if the page is out of order, above header.commit, the lock page or the wrong
  /// size. Snapshots (min TXID 1) need every page 1…commit. `block` is optional output of pack_page(). In
  /// Dialect::backup, a block that is as long as the page is ignored, and the page is stored uncompressed.
  Result<void> add_page(Pgno pgno, ByteView page, ByteView block = {});
  /// Writes terminator, page index and trailer. `post_apply` must be kEmptyChecksum when commit is 0, and
  /// Checksum{} when the header says no checksums.
  Result<Trailer> finish(Checksum post_apply);
  /// After finish().
  std::uint64_t bytes_written() const;
  std::uint32_t pages_written() const;

 private:
  struct State;
  std::unique_ptr<State> state_;
};

}  // namespace sluice::ltx
