// Time behind an interface, so that a simulator can own it.
#pragma once

#include <chrono>
#include <cstdint>

namespace sluice {

using MonotonicTime = std::chrono::steady_clock::time_point;
using Duration = std::chrono::steady_clock::duration;

/// The system's monotonic time, for deadlines that no test needs to control.
inline MonotonicTime monotonic_now() {
  return std::chrono::steady_clock::now();
}
inline MonotonicTime deadline_in(Duration timeout) {
  return monotonic_now() + timeout;
}

/// Before every now(). Unlike MonotonicTime::min() it can be calculated with: min() minus a second is far in
/// the future.
inline constexpr MonotonicTime kLongAgo{};

/// Thread-safe.
class Clock {
 public:
  virtual ~Clock() = default;
  virtual MonotonicTime now() const = 0;
  /// Milliseconds since 1970-01-01 UTC. Only for timestamps that people read; never for deciding who is
  /// right.
  virtual std::int64_t wall_ms() const = 0;
};

/// The machine's clocks. Lives for the whole process.
Clock& system_clock();

}  // namespace sluice
