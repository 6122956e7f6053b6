#include "replication/receiver/watermark_tracker.h"

#include "base/check.h"

namespace sluice::replication {
namespace {

std::size_t entry_bytes(const std::string& database) {
  return 100 + database.size();
}

}  // namespace

bool WatermarkTracker::announce(const WatermarkFrame& frame) {
  constexpr std::size_t kMaxPending = 64;  // a replica that is further behind merges the newest ones
  constexpr std::size_t kMaxBytes = 128u << 20;
  const bool has_room = pending_.size() < kMaxPending && pending_bytes_ < kMaxBytes / 8;
  if (pending_.empty() || (pending_.back().watermark && has_room)) pending_.emplace_back();
  Pending& newest = pending_.back();
  for (const auto& [name, txid] : frame.databases)
    if (newest.needed.insert_or_assign(name, txid).second) pending_bytes_ += entry_bytes(name);
  newest.watermark.reset();
  if (frame.last) newest.watermark = frame.watermark;
  return pending_bytes_ <= kMaxBytes;
}

void WatermarkTracker::forget(Pending& pending, const std::string& database) {
  std::size_t bytes = entry_bytes(database);  // first, because `database` may be the erased key
  bytes *= pending.needed.erase(database);
  CHECK(bytes <= pending_bytes_);
  pending_bytes_ -= bytes;
}

void WatermarkTracker::removed(const std::string& database) {
  applied_.erase(database);
  for (Pending& pending : pending_) forget(pending, database);
}

std::optional<Watermark> WatermarkTracker::take_reached() {
  std::optional<Watermark> reached;
  for (; !pending_.empty() && pending_.front().watermark; pending_.pop_front()) {
    for (const auto& needed = pending_.front().needed; !needed.empty();) {
      const auto& [name, txid] = *needed.begin();
      const auto has = applied_.find(name);
      if (has == applied_.end() || has->second < txid) return reached;
      forget(pending_.front(), name);
    }
    reached = pending_.front().watermark;
  }
  return reached;
}

}  // namespace sluice::replication
