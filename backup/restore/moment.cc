#include "backup/restore/moment.h"

#include <algorithm>

#include "backup/archive/tree.h"
#include "base/parallel.h"

namespace sluice::backup {

namespace {

/// The times at which a restore point was its database's state. By default, it restricts nothing.
struct Period {
  std::int64_t from_ms = 0;
  std::int64_t until_ms = kStillCurrent;
};

Period intersection(const std::vector<Period>& periods) {
  Period common;
  for (const Period& period : periods)
    common = {std::max(common.from_ms, period.from_ms), std::min(common.until_ms, period.until_ms)};
  return common;
}

/// A commit gets its time when it is captured, so the application may have removed a file after the commit
/// and before that time. The end of a period is therefore the worst moment to choose.
std::int64_t late_moment_in(const Period& period) {
  constexpr std::int64_t kCaptureDelayMs = 1000;
  return std::max(period.from_ms, period.until_ms - kCaptureDelayMs);
}

Result<Period> period_at(RestorePlanner& planner, std::int64_t time_ms) {
  planner.set_target(AtTime{time_ms});
  const auto plan = planner.plan();
  if (plan.has_value()) return Period{plan->point.timestamp_ms, plan->current_until_ms};
  return is_outage(plan.error()) ? Result<Period>(plan.error()) : Period();
}

}  // namespace

Result<std::int64_t> find_common_moment(ObjectStore& store, const std::vector<std::string>& databases,
                                        std::int64_t time_ms) {
  std::vector<RestorePlanner> planners;
  planners.reserve(databases.size());
  for (const std::string& name : databases) planners.emplace_back(Archive(store, name), Latest{});
  std::vector<Period> periods(databases.size(), {.from_ms = INT64_MAX});
  // Each round goes back to the earliest end of a period. The databases that changed later then step back.
  for (std::int64_t moment = time_ms;;) {
    TRY(for_each_in_parallel(planners.size(), [&](std::size_t i) -> Result<void> {
      if (periods[i].from_ms <= moment) return {};
      TRY_ASSIGN(periods[i], period_at(planners[i], moment));
      return {};
    }));
    const Period common = intersection(periods);
    if (common.until_ms >= moment)
      return moment == time_ms ? time_ms : late_moment_in({common.from_ms, moment});
    moment = common.until_ms;
  }
}

Result<std::int64_t> find_time_of_files(ObjectStore& store, const Selection& restored) {
  std::vector<std::pair<std::string, DatabasePoint>> points;
  for (const auto& [name, point] : restored)
    if (point) points.emplace_back(name, *point);
  std::vector<Period> periods(points.size());
  TRY(for_each_in_parallel(points.size(), [&](std::size_t i) -> Result<void> {
    const auto& [name, point] = points[i];
    RestorePlanner planner(Archive(store, name), Latest{});
    TRY_ASSIGN(periods[i], period_at(planner, point.timestamp_ms));
    periods[i].from_ms = point.timestamp_ms;  // also if compaction has merged the point with later ones
    return {};
  }));
  const Period common = intersection(periods);
  return common.until_ms == kStillCurrent ? kLatestTree : late_moment_in(common);
}

}  // namespace sluice::backup
