#include "server/roles/watermarks.h"

#include <limits>

namespace sluice::server {
namespace {

/// Under load, the writes of this interval share one published watermark.
constexpr auto kPublishInterval = std::chrono::milliseconds(2);
constexpr auto kPublishRetry = std::chrono::milliseconds(20);

}  // namespace

Watermarks::Watermarks(const Config& config)
    : publish_interval_(config.run_on == RunOn::primary ? kStandbyInterval : kPublishInterval) {}

void Watermarks::set_primary(std::shared_ptr<PrimaryRole> primary) {
  MutexLock lock(mutex_);
  if (primary != nullptr) last_primary_epoch_ = primary->epoch();
  primary_.swap(primary);  // the old role is destroyed after unlocking
}

void Watermarks::reached(Watermark watermark) {
  MutexLock lock(mutex_);
  latest_ = watermark;
}

void Watermarks::note_forwarded_commit(Watermark watermark) {
  MutexLock lock(mutex_);
  forwarded_ = std::max(forwarded_, watermark);
}

Watermark Watermarks::latest() const {
  MutexLock lock(mutex_);
  return latest_;
}

Watermark Watermarks::issue() {
  MutexLock lock(mutex_);
  if (primary_ == nullptr) {
    const Watermark known = std::max(latest_, forwarded_);
    if (last_primary_epoch_ == Epoch(0)) return known;
    // If the node was demoted during the write, only a later primary can cover it.
    return std::max(known, Watermark{last_primary_epoch_.value(), std::numeric_limits<std::uint64_t>::max()});
  }
  // The monotonic clock continues across a hot restart, and a start after a reboot begins a new epoch.
  const auto uptime =
      std::chrono::duration_cast<std::chrono::microseconds>(monotonic_now().time_since_epoch());
  const auto now_us = static_cast<std::uint64_t>(uptime.count());
  latest_ = {last_primary_epoch_.value(), std::max(now_us, latest_.time_us + 1)};
  publisher_.schedule("", next_publication_);
  return latest_;
}

// The response does not wait for this. The watermark is read first, so the capture finds all of its commits.
void Watermarks::publish() {
  std::shared_ptr<PrimaryRole> primary;
  Watermark watermark;
  {
    MutexLock lock(mutex_);
    next_publication_ = deadline_in(publish_interval_);
    primary = primary_;
    watermark = latest_;
  }
  if (primary == nullptr) return;
  // Until it succeeds, the replicas forward the reads that wait for this watermark.
  if (primary->publish_watermark(watermark).has_error()) publisher_.schedule("", deadline_in(kPublishRetry));
}

}  // namespace sluice::server
