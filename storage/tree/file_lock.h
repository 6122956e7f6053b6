// The advisory locks on ordinary files, as fcntl(2) and flock(2) define them (decision 0046).
#pragma once

#include <algorithm>
#include <optional>

#include "storage/tree/content/byte_ranges.h"
#include "storage/types/ids.h"

namespace sluice::storage {

/// All that one owner holds on one file. Nodes always send a whole FileLock, so a request can be repeated.
struct FileLock {
  struct Range {
    ByteRange bytes;
    bool is_exclusive = false;
    bool operator==(const Range&) const = default;
  };
  static constexpr std::size_t kMaxRanges = 256;

  std::uint64_t file = 0;   ///< see FileVersion::id
  std::uint64_t owner = 0;  ///< a process or an open file
  bool is_flock = false;    ///< the locks of flock(2) and those of fcntl(2) do not exclude each other
  std::vector<Range> ranges{};
  NodeId node{};  ///< of the owner; set only in requests to the primary

  void lock(Range range) {
    unlock(range.bytes);
    const auto before = std::ranges::find_if(ranges, [&range](const Range& held) {
      return held.bytes.end == range.bytes.begin && held.is_exclusive == range.is_exclusive;
    });
    if (before != ranges.end())
      before->bytes.end = range.bytes.end;
    else
      ranges.push_back(range);
  }
  void unlock(ByteRange bytes) {
    std::vector<Range> left;
    for (const Range& held : ranges)
      for (const ByteRange& outside : {ByteRange{0, bytes.begin}, ByteRange{bytes.end, kEndOfFile}})
        if (const ByteRange part = held.bytes.within(outside); !part.empty())
          left.push_back({part, held.is_exclusive});
    ranges = std::move(left);
  }
  bool has_exclusive_range() const { return std::ranges::any_of(ranges, &Range::is_exclusive); }
  bool has_same_owner(const FileLock& other) const {
    return file == other.file && node == other.node && owner == other.owner && is_flock == other.is_flock;
  }
  bool conflicts_with(const FileLock& other) const {
    if (file != other.file || is_flock != other.is_flock || has_same_owner(other)) return false;
    // Nodes publish whole versions, so two that wrote different ranges would undo each other's changes.
    if (node != other.node && has_exclusive_range() && other.has_exclusive_range()) return true;
    for (const Range& own : ranges)
      for (const Range& theirs : other.ranges)
        if ((own.is_exclusive || theirs.is_exclusive) && !own.bytes.within(theirs.bytes).empty()) return true;
    return false;
  }
};

/// Why a node sends a FileLock to the primary.
enum class LockPurpose {
  attempt,  ///< F_SETLK or LOCK_NB
  wait,     ///< the client blocks, so the node repeats the request
  test,     ///< F_GETLK
  confirm,  ///< the client has it already: after an unlock, or on a new connection
};

}  // namespace sluice::storage
