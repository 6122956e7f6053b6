#pragma once

#include <array>
#include <cstdint>

namespace sluice::backup {

/// When a backup is written, merged and thinned out. All values are in milliseconds.
struct Policy {
  static constexpr std::int64_t kMinute = 60'000;
  static constexpr std::int64_t kDay = 24 * 60 * kMinute;

  std::int64_t upload_interval_ms = 1000;
  std::array<std::int64_t, 3> compaction_intervals_ms{30'000, 5 * kMinute,
                                                      60 * kMinute};  ///< of levels 1 to 3
  std::int64_t snapshot_interval_ms = kDay;
  std::int64_t retention_ms = 7 * kDay;            ///< 0: no object is ever deleted
  std::int64_t level0_retention_ms = 5 * kMinute;  ///< from an object's compaction to its deletion
  std::int64_t verify_interval_ms = kDay;          ///< 0: never
};

/// True if the restore point of `point_ms` comes from a clock that was ahead, so that the next one gets an
/// earlier time. A clock that shows a year before this program was written has not been set, and proves
/// nothing.
inline bool is_in_future(std::int64_t point_ms, std::int64_t now_ms) {
  constexpr std::int64_t kYear2026Ms = 1'767'225'600'000;
  return point_ms >= now_ms + Policy::kMinute && now_ms >= kYear2026Ms;
}

}  // namespace sluice::backup
