// A log position up to which all page checksums are set. The page checksum file stores it, so that the next
// process in the same boot reads the log only from there. See docs/internals/formats.md.
#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>

#include "base/bytes.h"
#include "storage/types/ids.h"

namespace sluice::storage {

struct LogMark {
  Pos pos;                   ///< after the marked record
  Txid segment;              ///< first TXID of the record's segment
  std::uint64_t salt = 0;    ///< of that segment; identifies the file
  std::uint64_t offset = 0;  ///< of the record header in that segment
  Txid durable;              ///< highest TXID synced in the log at the time
  Txid released;             ///< highest TXID that could leave the node (ChangeLog::sendable())
  bool operator==(const LogMark&) const = default;
};

/// The stored form of a mark.
struct StoredMark {
  std::uint64_t sequence = 0;  ///< the valid mark with the higher sequence wins
  std::uint64_t state = 0;     ///< the mark applies only to the checksum state with this sequence
  std::uint64_t boot = 0;
  LogMark mark;
};

inline constexpr std::size_t kStoredMarkSize = 104;
void write_mark(const StoredMark& mark, ByteSpan out);
/// nullopt unless the bytes are a whole mark.
std::optional<StoredMark> parse_mark(ByteView in);

}  // namespace sluice::storage
