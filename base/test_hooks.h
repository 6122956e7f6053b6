// Lets tests force an order of events (docs/internals/testing.md). Only variables in the environment of the
// process turn the hooks on, so no client can reach them. Without those, each hook costs one branch.
#pragma once

#include <atomic>
#include <string_view>

#include "base/clock.h"

namespace sluice {

/// If the directory SLUICE_TEST_HOLDS has a file called `name`, creates NAME.reached beside it, and blocks
/// until the first file is removed. Thread-safe.
void hold_point(std::string_view name);

/// Delays one source of background work at random, by at most SLUICE_TEST_DELAY_MS milliseconds each time.
/// Thread-safe.
class RandomDelay {
 public:
  /// Call before each piece of work, without a mutex. Most pieces that follow an idle time are delayed.
  /// Continuous work loses at most a tenth of its time.
  void maybe_sleep();

 private:
  std::atomic<MonotonicTime> next_{};  ///< no delay begins earlier
};

}  // namespace sluice
