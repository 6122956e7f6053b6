#pragma once

#include <cstdint>
#include <string_view>

#include "fuse/restart/state.h"

namespace sluice::fuse::restart {

/// Writes the inode table's records to the shared State, in an order that leaves them consistent if the
/// process dies after any store. Without hot restart, it writes nothing. Not thread-safe.
class NodeRecords {
 public:
  /// `state`: nullptr without hot restart.
  explicit NodeRecords(State* state) : state_(state) {}

  /// True if `slot` can hold a node.
  bool has_room_for(std::size_t slot) const { return state_ == nullptr || slot < kMaxNodes; }
  /// The record, for a change of one field. Returns nullptr without hot restart, and for the root.
  NodeRecord* find(std::uint32_t slot) const;
  /// Fills a free slot with `record`, whose `used` field must be 0, and then marks the slot as used.
  void add(std::uint32_t slot, const NodeRecord& record);
  /// Changes a node's parent and name atomically.
  void move(std::uint32_t slot, std::uint64_t parent, std::string_view name);
  /// After a hot restart, completes an interrupted move(). Returns the number of slots in use so far.
  std::uint32_t recover();

 private:
  void finish_move();

  State* const state_;
};

}  // namespace sluice::fuse::restart
