#pragma once

#include <algorithm>
#include <array>
#include <cstdint>
#include <optional>

#include "storage/tree/manifest/local_patterns.h"

namespace sluice::backup {

/// The indexes of a Retention. The names are those of restic.
enum Keep : std::size_t { within, daily, weekly, monthly, yearly };
/// How long restore points stay: all of them `within` so many milliseconds, and the last one of each day,
/// week, month and year for so many of these. With 0 milliseconds, no object is ever deleted.
using Retention = std::array<std::int64_t, 5>;
inline constexpr Retention kDefaultRetention{7 * 24 * 3'600'000, 30, 13, 12, 0};
/// A node's settings. Where it has none, the retention that is stored in the backup applies.
using WantedRetention = std::array<std::optional<std::int64_t>, 5>;

/// What a backup has, and when it is written, merged and thinned out. All times are in milliseconds.
struct Policy {
  static constexpr std::int64_t kMinute = 60'000;
  static constexpr std::int64_t kDay = 24 * 60 * kMinute;

  std::int64_t upload_interval_ms = 1000;
  std::array<std::int64_t, 3> compaction_intervals_ms{30'000, 5 * kMinute,
                                                      60 * kMinute};  ///< of levels 1 to 3
  std::int64_t snapshot_interval_ms = kDay;
  WantedRetention retention{};
  std::int64_t level0_retention_ms = 5 * kMinute;  ///< from an object's compaction to its deletion
  std::int64_t level1_retention_ms = kDay;         ///< from its compaction until it is thinned out
  std::int64_t verify_interval_ms = kDay;          ///< 0: never
  storage::LocalPatterns excluded{};               ///< the databases that are not backed up

  /// The continuous period by this node's settings. It paces work; what is deleted follows from the History.
  std::int64_t retention_ms() const {
    return retention[Keep::within].value_or(kDefaultRetention[Keep::within]);
  }
  /// The interval after an upload that had to send files too. It makes up for the second request.
  std::int64_t interval_with_files_ms() const {
    return upload_interval_ms + std::min(upload_interval_ms, Policy().upload_interval_ms);
  }
  /// When `level` merges an input that was stored at `stored_ms`. That is a little after the end of the
  /// level's interval, so that the interval's last upload has arrived.
  std::int64_t compaction_due_ms(int level, std::int64_t stored_ms) const {
    const std::int64_t interval_ms = compaction_intervals_ms.at(static_cast<std::size_t>(level - 1));
    return (stored_ms / interval_ms + 1) * interval_ms + compaction_intervals_ms[0] / 10;
  }
  /// See backup/archive/heartbeat.h.
  std::int64_t heartbeat_interval_ms() const { return 60 * upload_interval_ms; }
  /// The longest time for which maintenance, which lists the backup, is put off while no level-1 interval has
  /// more than one upload.
  std::int64_t maintenance_delay_ms() const {
    return std::min(
        {compaction_intervals_ms.back(), snapshot_interval_ms, retention_ms() == 0 ? kDay : retention_ms()});
  }
};

/// True if `time_ms` is later than `now_ms` by more than clocks normally differ.
inline bool is_in_future(std::int64_t time_ms, std::int64_t now_ms) {
  return time_ms >= now_ms + Policy::kMinute;
}

}  // namespace sluice::backup
