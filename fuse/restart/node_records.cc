#include "fuse/restart/node_records.h"

#include <algorithm>

#include "base/check.h"

namespace sluice::fuse::restart {

NodeRecord* NodeRecords::find(std::uint32_t slot) const {
  constexpr std::uint32_t kRootSlot = 1;
  return state_ == nullptr || slot == kRootSlot ? nullptr : &state_->node(slot);
}

void NodeRecords::add(std::uint32_t slot, const NodeRecord& record) {
  if (state_ == nullptr) return;
  CHECK(record.used == 0);
  NodeRecord& to = state_->node(slot);
  to = record;
  state_->header().node_slots = std::max(state_->header().node_slots, slot + 1);
  in_order();
  to.used = 1;
  in_order();
}

// Writes an intent record first. Replaying it is idempotent.
void NodeRecords::move(std::uint32_t slot, std::uint64_t parent, std::string_view name) {
  if (state_ == nullptr) return;
  MoveRecord& intent = state_->header().move;
  intent.slot = slot;
  intent.new_parent = parent;
  store_name(intent.new_name, name);
  in_order();
  intent.active.store(1, std::memory_order_release);
  in_order();
  finish_move();
}

void NodeRecords::finish_move() {
  MoveRecord& intent = state_->header().move;
  NodeRecord& to = state_->node(intent.slot);
  to.parent = intent.new_parent;
  store_name(to.name, load_name(intent.new_name));
  in_order();
  intent.active.store(0, std::memory_order_release);
  in_order();
}

std::uint32_t NodeRecords::recover() {
  CHECK(state_ != nullptr);
  if (state_->header().move.active.load(std::memory_order_acquire) != 0) finish_move();
  return std::min(state_->header().node_slots, kMaxNodes);
}

}  // namespace sluice::fuse::restart
