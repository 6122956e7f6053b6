// Merges consecutive change sets into one (LTX specification, "Compaction"): the newest version of each page
// wins, pages over the last commit are dropped, WAL fields and node id are zero.
#pragma once

#include <vector>

#include "storage/ltx/decoder.h"
#include "storage/ltx/encoder.h"

namespace sluice::ltx {

struct CompactorInput {
  Source source;
  std::uint64_t size = 0;
};

/// Inputs must be oldest first, contiguous (next.min <= prev.max + 1 and next.max > prev.max) and of one page
/// size; otherwise Errc::invalid_argument. Uses a few bytes of memory per output page. `no_checksum` writes
/// Flags=0x2 and zero checksums, as Litestream's restore requires. If `before` is set, the result starts at
/// that earlier position, and the first input must contain every page.
Result<Decoded> compact(const std::vector<CompactorInput>& inputs, bool no_checksum, Sink sink,
                        const Pos* before = nullptr);

}  // namespace sluice::ltx
