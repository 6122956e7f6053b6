#pragma once

#include <algorithm>
#include <cstdint>
#include <map>
#include <string>
#include <utility>

#include "storage/types/ids.h"

namespace sluice::replication {

/// Tells progress from repetition. A member with a full disk, or one that keeps crashing, receives the same
/// bytes again and again, on one connection or on many. Not thread-safe.
class TransferProgress {
 public:
  /// Takes an acknowledgement of `member`: `held` replaces `held_before`, and both are 0 while unknown;
  /// `partial_bytes` is as in Ack. Returns true if the member has never been this far with `database`.
  bool advance(NodeId member, const std::string& database, Txid held_before, Txid held,
               std::uint64_t partial_bytes) {
    bool has_advanced = held_before != Txid(0) && held > held_before;
    if (partial_bytes == 0 && unfinished_.empty()) return has_advanced;
    const Key key(member, database);
    if (const auto it = unfinished_.find(key); it != unfinished_.end() && held > it->second.held) {
      unfinished_.erase(it);
      has_advanced = true;
    }
    if (partial_bytes == 0) return has_advanced;
    if (unfinished_.size() >= kMaxTransfers && !unfinished_.contains(key)) unfinished_.clear();
    Furthest& furthest = unfinished_.try_emplace(key, Furthest{held, 0}).first->second;
    has_advanced |= partial_bytes > furthest.bytes;
    furthest.bytes = std::max(furthest.bytes, partial_bytes);
    return has_advanced;
  }

 private:
  static constexpr std::size_t kMaxTransfers = 100'000;  ///< members that have left keep their entries
  using Key = std::pair<NodeId, std::string>;
  struct Furthest {
    Txid held;
    std::uint64_t bytes = 0;
  };

  std::map<Key, Furthest> unfinished_;
};

}  // namespace sluice::replication
