#include "backup/restore/restore_plan.h"

#include <algorithm>

#include "base/clock.h"

namespace sluice::backup {
namespace {

constexpr int kMaxPlans = 20;

}  // namespace

std::uint64_t RestorePlan::download_bytes() const {
  std::uint64_t bytes = 0;
  for (const Object& object : objects) bytes += object.size;
  return bytes;
}

Result<void> RestorePlanner::report(const Object& object, const Error& error) {
  if (!is_object_damage(error)) return error;
  if (error.code == Errc::corrupt) {
    corrupt_.push_back(object);
    damage_.push_back(error);
  }
  if (++failures_ < kMaxPlans) return {};
  return make_error(Errc::corrupt, error.message);
}

Result<RestorePlan> RestorePlanner::plan() {
  for (;;) {
    const int failures = failures_;
    auto planned = plan_once();
    if (planned.has_value() || failures_ == failures || failures_ >= kMaxPlans) return planned;
  }
}

Result<PointOrReason> RestorePlanner::find_point() {
  const Result<RestorePlan> planned = plan();
  if (planned.has_value()) return PointOrReason{planned->point};
  const Error& error = planned.error();
  if (!is_object_damage(error) && error.code != Errc::position && error.code != kExpired) return error;
  return PointOrReason{std::nullopt, error.code};
}

Result<DatabasePoint> RestorePlanner::read_point(const Object& object) {
  if (const auto known = points_.find(object); known != points_.end()) return known->second;
  auto point = archive_.read_point(object);
  if (point.has_error()) TRY(report(object, point.error()));
  if (point.has_value()) points_.emplace(object, *point);
  return point;
}

Result<RestorePlan> RestorePlanner::plan_once() {
  TRY_ASSIGN(Catalog catalog, archive_.list());
  const std::optional<Txid> recorded = archive_.recorded_head();
  if (const auto* wanted = std::get_if<Recorded>(&target_); wanted != nullptr && catalog.empty())
    return vanished_error(archive_.url(), wanted->txid.value());
  if (catalog.empty() && recorded) return vanished_error(archive_.url(), recorded->value());
  if (catalog.empty()) return make_error(Errc::not_found, "there is no backup at " + archive_.url());
  const Txid head = std::max(catalog.head(), recorded.value_or(Txid(0)));
  Txid txid = head;
  for (const Object& object : corrupt_) catalog.remove(object);
  const auto* const time = std::get_if<AtTime>(&target_);
  if (time != nullptr) {
    TRY_ASSIGN(txid, find_time(catalog, *time));
  } else if (const auto* version = std::get_if<Recorded>(&target_)) {
    txid = version->txid;
  } else if (const auto* wanted = std::get_if<Txid>(&target_)) {
    txid = *wanted;
    if (const auto points = catalog.points();
        damage_.empty() && std::ranges::count(points, txid, &Object::max) == 0)
      return make_error(Errc::position,
                        fmt::format("{} has no restore point with TXID {}; see `sluice backup list --points`",
                                    archive_.url(), txid));
  }
  RestorePlan planned;
  planned.objects = catalog.plan(txid);
  if (planned.objects.empty()) {
    const auto last = catalog.objects().lower_bound({0, Txid(0), txid});
    if (last == catalog.objects().end() || last->max != txid) return unreachable(catalog, txid);
    TRY_ASSIGN(planned.point, read_point(*last));
    return planned.point.is_deletion() ? Result<RestorePlan>(planned) : unreachable(catalog, txid);
  }
  // Litestream 0.5.10 reads a snapshot from the live WAL, so it can include commits after its TXID.
  while (time != nullptr && planned.objects.front().level == kSnapshotLevel) {
    TRY_ASSIGN(const DatabasePoint snapshot, read_point(planned.objects.front()));
    if (snapshot.origin || snapshot.timestamp_ms <= time->timestamp_ms) break;
    catalog.remove(planned.objects.front());
    std::vector<Object> without = catalog.plan(txid);
    if (without.empty()) break;
    planned.objects = std::move(without);
  }
  TRY_ASSIGN(planned.point, read_point(planned.objects.back()));
  if (time != nullptr && txid != head && txid != time->last &&
      planned.point.timestamp_ms != time->timestamp_ms)
    TRY(check_next_is_present(catalog, txid));
  return planned;
}

// `txid` is the last one up to the wanted time among those that are left. It is the right one only if nothing
// is missing after it. Every upload is in level 0 or 1 until it is thinned out; the higher levels have fewer
// points.
Result<void> RestorePlanner::check_next_is_present(const Catalog& catalog, Txid txid) const {
  const int highest_level = txid < catalog.thinned() ? 2 : 1;
  const auto continues = [highest_level, next = txid.next()](const Object& object) {
    return (object.level <= highest_level || object.level == kKeptLevel) && object.min <= next &&
           next <= object.max;
  };
  if (std::ranges::any_of(catalog.objects(), continues) && std::ranges::none_of(corrupt_, continues))
    return {};
  return damage_after(txid);
}

// Only the headers have the times. They increase with the TXIDs, unless a clock was wrong. Older versions
// wrote a snapshot at such a step, so the search first finds the latest snapshot before the time.
Result<Txid> RestorePlanner::find_time(const Catalog& catalog, const AtTime& time) {
  std::vector<Object> points = catalog.points();
  const std::vector<Object> restorable = catalog.restorable_points();
  if (restorable.empty()) return unreachable(catalog, catalog.head());
  std::erase_if(points, [first = restorable.front().max](const Object& point) { return point.max < first; });
  std::erase_if(points, [&](const Object& point) {  // an interrupted thinning leaves them
    return point.level <= 1 && point.max < catalog.thinned() &&
           !std::ranges::binary_search(restorable, point.max, {}, &Object::max);
  });
  std::erase_if(points,
                [&time](const Object& point) { return point.max <= time.first || point.max > time.last; });
  if (points.empty())
    return time.first != Txid(0) ? Result<Txid>(time.first) : unreachable(catalog, time.last);
  const auto is_early_enough = [&time](const DatabasePoint& point) {
    return time.not_before_ms <= point.timestamp_ms && point.timestamp_ms <= time.timestamp_ms;
  };
  std::size_t low = 0;
  std::int64_t next_ms = 0;
  std::size_t high = points.size();
  std::vector<Object> starts = catalog.level(kSnapshotLevel);
  starts.push_back(points.back());
  for (; !starts.empty() && low == 0; starts.pop_back()) {
    const auto start = std::ranges::lower_bound(points, starts.back().max, {}, &Object::max);
    const auto index = static_cast<std::size_t>(start - points.begin());
    if (index >= high) continue;
    TRY_ASSIGN(const DatabasePoint point, read_point(*start));
    if (is_early_enough(point)) {
      low = index + 1;
    } else {
      high = index;
      next_ms = point.timestamp_ms;
    }
  }
  while (low < high) {
    const std::size_t middle = low + (high - low) / 2;
    TRY_ASSIGN(const DatabasePoint point, read_point(points[middle]));
    if (is_early_enough(point)) {
      low = middle + 1;
    } else {
      high = middle;
      next_ms = point.timestamp_ms;
    }
  }
  if (low != 0) return points[low - 1].max;
  if (time.first != Txid(0)) return time.first;
  if (points.front().max != Txid(1))
    return make_error(
        kExpired,
        fmt::format("the backup at {} begins at {}; earlier restore points have expired, or were lost",
                    archive_.url(), format_utc(next_ms)));
  return make_error(Errc::position, fmt::format("the backup at {} begins at {}, after the requested time",
                                                archive_.url(), format_utc(next_ms)));
}

Error RestorePlanner::unreachable(const Catalog& catalog, Txid txid) const {
  Txid reached;
  for (const Object& point : catalog.restorable_points())
    if (point.max <= txid) reached = point.max;
  return damage_after(reached);
}

Error RestorePlanner::damage_after(Txid reached) const {
  std::string cause = damage_.empty() ? "" : damage_.back().message;
  if (cause.empty()) {
    cause = reached == Txid(0) ? archive_.url() + " lacks its snapshot"
                               : archive_.url({0, reached.next(), reached.next()}) +
                                     " is missing, and no compacted object replaces it";
  }
  if (reached != Txid(0))
    cause += fmt::format("; the last state before the damage is restorable with --txid {}", reached);
  return make_error(Errc::corrupt, cause);
}

}  // namespace sluice::backup
