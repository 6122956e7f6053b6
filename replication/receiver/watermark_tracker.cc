#include "replication/receiver/watermark_tracker.h"

namespace sluice::replication {

void WatermarkTracker::announce(const WatermarkFrame& frame) {
  constexpr std::size_t kMaxPending = 64;  // a replica that is further behind merges the newest ones
  if (pending_.empty() || (pending_.back().watermark && pending_.size() < kMaxPending))
    pending_.emplace_back();
  Pending& newest = pending_.back();
  for (const auto& [name, txid] : frame.databases)
    if (newest.needed.size() <= kMaxDatabases) newest.needed[name] = txid;
  newest.watermark.reset();
  if (frame.last) newest.watermark = frame.watermark;
}

void WatermarkTracker::removed(const std::string& database) {
  applied_.erase(database);
  for (Pending& pending : pending_) pending.needed.erase(database);
}

std::optional<Watermark> WatermarkTracker::take_reached() {
  std::optional<Watermark> reached;
  for (; !pending_.empty() && pending_.front().watermark; pending_.pop_front()) {
    auto& needed = pending_.front().needed;
    for (auto it = needed.begin(); it != needed.end(); it = needed.erase(it)) {
      const auto has = applied_.find(it->first);
      if (has == applied_.end() || has->second < it->second) return reached;
    }
    reached = pending_.front().watermark;
  }
  return reached;
}

}  // namespace sluice::replication
