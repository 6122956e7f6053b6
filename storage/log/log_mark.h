// Where the change log stood when all page checksums up to there had been set. It is kept in the page
// checksums' file for the next process of the same boot, which reads the log only from there. Format:
// docs/FORMATS.md.
#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>

#include "base/bytes.h"
#include "storage/ids.h"

namespace sluice::storage {

struct LogMark {
  Pos pos;                   ///< after the record that it names
  Txid segment;              ///< first TXID of the record's segment
  std::uint64_t salt = 0;    ///< that segment's: no other file has it
  std::uint64_t offset = 0;  ///< of the record header in it
  Txid durable;              ///< was on disk in the log then
  Txid released;             ///< and could leave the node (ChangeLog::synced())
  bool operator==(const LogMark&) const = default;
};

/// A mark as it stands in the file.
struct StoredMark {
  std::uint64_t sequence = 0;  ///< the higher valid one counts
  std::uint64_t state =
      0;  ///< sequence of the state beside it; with another one it says nothing about the checksums
  std::uint64_t boot = 0;
  LogMark mark;
};

inline constexpr std::size_t kStoredMarkSize = 104;
void write_mark(const StoredMark& mark, ByteSpan out);
/// nullopt unless the bytes are a whole mark.
std::optional<StoredMark> parse_mark(ByteView in);

}  // namespace sluice::storage
