#pragma once

#include <compare>
#include <cstdint>

namespace sluice {

/// A point in the history of all databases together (decision 0022). A node has reached a watermark when its
/// readers see every transaction that the primary of `epoch` had committed at `time_us`, except those that a
/// failover has discarded. No node compares `time_us` with its own clock.
struct Watermark {
  std::uint64_t epoch = 0;
  std::uint64_t time_us = 0;  ///< the primary's monotonic clock, made strictly increasing
  auto operator<=>(const Watermark&) const = default;
};

}  // namespace sluice
