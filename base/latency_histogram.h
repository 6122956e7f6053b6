#pragma once

#include <algorithm>
#include <array>
#include <atomic>

#include "base/clock.h"

namespace sluice {

/// The contents of a LatencyHistogram.
struct LatencyCounts {
  /// The inclusive upper bounds of the buckets. A last bucket has no bound.
  static constexpr std::array<std::int64_t, 19> kBounds_us = {
      25,     50,      100,     250,     500,       1'000,     2'500,     5'000,      10'000,    25'000,
      50'000, 100'000, 250'000, 500'000, 1'000'000, 2'500'000, 5'000'000, 10'000'000, 30'000'000};

  std::array<std::uint64_t, kBounds_us.size() + 1> buckets{};  ///< not cumulative
  Duration sum{};
};

/// Counts durations for the metrics. Thread-safe and lock-free.
class LatencyHistogram {
 public:
  void observe(Duration elapsed) {
    const auto& bounds = LatencyCounts::kBounds_us;
    const auto bound =
        std::ranges::lower_bound(bounds, std::chrono::ceil<std::chrono::microseconds>(elapsed).count());
    buckets_[static_cast<std::size_t>(bound - bounds.begin())].fetch_add(1, std::memory_order_relaxed);
    sum_.fetch_add(elapsed.count(), std::memory_order_relaxed);
  }

  /// The sum and the buckets may disagree about concurrent observations.
  LatencyCounts counts() const {
    LatencyCounts counts;
    std::copy(buckets_.begin(), buckets_.end(), counts.buckets.begin());
    counts.sum = Duration(sum_.load());
    return counts;
  }

 private:
  std::array<std::atomic<std::uint64_t>, LatencyCounts::kBounds_us.size() + 1> buckets_{};
  std::atomic<Duration::rep> sum_{0};
};

/// Observes its own lifetime. `histogram` may be nullptr.
class LatencyTimer {
 public:
  explicit LatencyTimer(LatencyHistogram* histogram) : histogram_(histogram) {}
  ~LatencyTimer() {
    if (histogram_ != nullptr) histogram_->observe(monotonic_now() - started_);
  }
  LatencyTimer(const LatencyTimer&) = delete;
  LatencyTimer& operator=(const LatencyTimer&) = delete;

 private:
  LatencyHistogram* const histogram_;
  const MonotonicTime started_ = monotonic_now();
};

}  // namespace sluice
