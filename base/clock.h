// The clock interface, which tests replace with simulated time.
#pragma once

#include <chrono>
#include <cstdint>
#include <string>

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
/// Whole milliseconds until `deadline`, limited to [0, most].
int ms_until(MonotonicTime deadline, int most);

/// Formats Clock::wall_ms() as in RFC 3339: 2026-01-31T12:34:56.789Z.
std::string format_utc(std::int64_t ms);

/// Earlier than every now(). Unlike with MonotonicTime::min(), subtracting a duration does not overflow.
inline constexpr MonotonicTime kLongAgo{};

/// Thread-safe.
class Clock {
 public:
  virtual ~Clock() = default;
  virtual MonotonicTime now() const = 0;
  /// Milliseconds since 1970-01-01 UTC. For timestamps only; never use it to order events between nodes.
  virtual std::int64_t wall_ms() const = 0;
};

/// The machine's clocks. Lives for the whole process.
Clock& system_clock();

}  // namespace sluice
