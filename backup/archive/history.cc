#include "backup/archive/history.h"

#include <fmt/format.h>

#include <algorithm>
#include <chrono>

#include "backup/archive/catalog.h"
#include "base/check.h"
#include "base/clock.h"

namespace sluice::backup {
namespace {

/// The number of the calendar period that has `time_ms`, in UTC. Weeks begin on Monday.
std::int64_t period_of(Keep tier, std::int64_t time_ms) {
  const std::int64_t day = time_ms / Policy::kDay;
  const std::chrono::year_month_day date{std::chrono::sys_days(std::chrono::days(day))};
  const std::int64_t year = static_cast<int>(date.year());
  if (tier == Keep::daily) return day;
  if (tier == Keep::weekly) return (day + 3) / 7;
  return tier == Keep::monthly ? 12 * year + static_cast<unsigned>(date.month()) : year;
}

/// The progress up to which the point at `index` was the latest one.
std::int64_t end_ms(const History& history, std::size_t index) {
  const RestorePoint& point = history.points[index];
  if (point.replaced_ms != 0) return point.replaced_ms;
  return index + 1 == history.points.size() ? std::max(history.progress_ms, point.progress_ms)
                                            : history.points[index + 1].progress_ms;
}

bool precedes_update(const History& history, const RestorePoint& point) {
  return std::ranges::count(history.updates, point.number, &Update::point) != 0;
}

/// Call before the first point with the version `next` is added.
void note_update(History& history, const ApplicationVersion& next) {
  constexpr std::size_t kKeptUpdates = 3;
  constexpr std::int64_t kLongestUpdateMs = 10 * Policy::kMinute;
  const std::set<std::string> updated = updated_components(history.application, next);
  if (updated.empty() || history.points.empty()) return;
  if (Update* const last = history.updates.empty() ? nullptr : &history.updates.back();
      last != nullptr && updated_components(last->to, history.application).empty()) {
    // Going back to the former version is part of undoing that update, in whichever order the user does it.
    if (updated_components(last->from, next).empty()) return;
    // An updater may replace the containers of a project one by one.
    const std::set<std::string> earlier = updated_components(last->from, last->to);
    const RestorePoint* const point = history.find(*last);
    const bool continues_last =
        point != nullptr && std::ranges::find_first_of(updated, earlier) == updated.end() &&
        history.points.back().progress_ms -
                end_ms(history, static_cast<std::size_t>(point - history.points.data())) <
            kLongestUpdateMs;
    if (continues_last) {
      last->to = next;
      return;
    }
  }
  history.updates.push_back({history.points.back().number, history.application, next});
  if (history.updates.size() > kKeptUpdates) history.updates.erase(history.updates.begin());
}

/// The progress for which a point stays after `next` has followed it.
std::int64_t lifetime_ms(const History& history, const RestorePoint& point, const RestorePoint& next) {
  if (!point.name.empty() || precedes_update(history, point)) return INT64_MAX;
  const std::int64_t within_ms =
      history.retention[Keep::within] != 0 ? history.retention[Keep::within] : INT64_MAX;
  const auto ends = [&](std::int64_t interval_ms) {
    return point.time_ms / interval_ms != next.time_ms / interval_ms;
  };
  std::int64_t longest_ms = point.is_pinned || ends(kThinnedIntervalMs) ? within_ms
                            : ends(history.interval_ms) ? std::min(history.every_interval_ms, within_ms)
                                                        : std::min(history.every_upload_ms, within_ms);
  for (const auto& [tier, days] :
       {std::pair{Keep::daily, 1}, {Keep::weekly, 7}, {Keep::monthly, 31}, {Keep::yearly, 366}})
    if (period_of(tier, point.time_ms) != period_of(tier, next.time_ms))
      longest_ms = std::max(longest_ms, history.retention[tier] * days * Policy::kDay);
  return longest_ms;
}

/// True for each point between a step of the clock and the step that has taken it back. One of the two shows
/// as a falling label.
std::vector<bool> find_reverted_steps(const std::vector<RestorePoint>& points) {
  const auto step_ms = [&points](std::size_t i) {
    return points[i].time_ms - points[i - 1].time_ms - (points[i].progress_ms - points[i - 1].progress_ms);
  };
  std::vector<bool> is_between(points.size());
  std::set<std::size_t> matched;  // each rise takes back one fall
  for (std::size_t fall = 1; fall < points.size(); ++fall) {
    // A small step would match the duration of a restart.
    if (points[fall].time_ms >= points[fall - 1].time_ms || step_ms(fall) > -10 * Policy::kMinute) continue;
    // A clock can be off by the same amount again, so the points on the other side must have run for longer.
    const auto reverts = [&](std::size_t i) {
      const RestorePoint& other_end = i < fall ? points.back() : points.front();
      return std::abs(step_ms(i) + step_ms(fall)) < Policy::kMinute &&
             std::abs(points[i].progress_ms - points[fall].progress_ms) <=
                 std::abs(other_end.progress_ms - points[fall].progress_ms) &&
             matched.insert(i).second;
    };
    for (std::size_t distance = 1; distance < points.size(); ++distance) {
      const bool is_before = distance < fall && reverts(fall - distance);
      if (!is_before && !(fall + distance < points.size() && reverts(fall + distance))) continue;
      std::fill_n(is_between.begin() + static_cast<std::ptrdiff_t>(is_before ? fall - distance : fall),
                  distance, true);
      break;
    }
  }
  return is_between;
}

/// The indexes of the points whose labels are believed, from the last one backwards. Labels contradict each
/// other after a clock has been wrong. Those win that ascend for the longest running time, without counting
/// labels after `horizon_ms`.
std::vector<std::size_t> believed_points(const History& history, std::int64_t horizon_ms) {
  struct Chain {
    std::int64_t weight = 0;
    std::size_t last = SIZE_MAX;
  };
  std::map<std::int64_t, Chain> best{{INT64_MIN, {}}};  // by the last label; a later label has more weight
  std::vector<std::size_t> previous(history.points.size());
  const std::vector<bool> is_wrong = find_reverted_steps(history.points);
  for (std::size_t i = 0; i < history.points.size(); ++i) {
    const std::int64_t label = history.points[i].time_ms;
    if (label > horizon_ms || is_wrong[i]) continue;
    const Chain before = std::prev(best.upper_bound(label))->second;
    previous[i] = before.last;
    // A point also stands for the removed ones before it, whose labels were in the same period.
    const std::int64_t weight =
        1 + end_ms(history, i) - (i == 0 ? history.points[0].progress_ms : end_ms(history, i - 1));
    const auto added = best.insert_or_assign(label, Chain{before.weight + weight, i}).first;
    while (std::next(added) != best.end() && std::next(added)->second.weight <= added->second.weight)
      best.erase(std::next(added));
  }
  std::vector<std::size_t> chain;
  for (std::size_t i = best.rbegin()->second.last; i != SIZE_MAX; i = previous[i]) chain.push_back(i);
  return chain;
}

/// True if the label and the running time of the point at `index` say that it was the latest one at
/// `time_ms`.
bool claims(const History& history, std::size_t index, std::int64_t time_ms) {
  const RestorePoint& point = history.points[index];
  const bool is_replaced = index + 1 != history.points.size() &&
                           point.time_ms <= history.points[index + 1].time_ms &&
                           history.points[index + 1].time_ms <= time_ms;
  return point.time_ms <= time_ms && !is_replaced &&
         time_ms - point.time_ms <= end_ms(history, index) - point.progress_ms;
}

Error unclear_time(const RestorePoint* one, const RestorePoint& other) {
  return make_error(
      Errc::invalid_argument,
      fmt::format("the server's clock was wrong, so the backup cannot tell which state it had at that time; "
                  "pass the exact time of a restore point, such as {}{}",
                  one != nullptr ? format_utc(one->time_ms) + " or " : "", format_utc(other.time_ms)));
}

Version version_in(const History::Track& track, std::uint64_t number) {
  const auto after = track.upper_bound(number);
  return after == track.begin() ? Version() : std::prev(after)->second;
}

/// The point that was the latest one `age_ms` of progress ago; nullptr if the history is younger.
const RestorePoint* point_of_age(const History& history, std::int64_t age_ms) {
  const auto after =
      std::ranges::upper_bound(history.points, history.progress_ms - age_ms, {}, &RestorePoint::progress_ms);
  return after == history.points.begin() ? nullptr : &*std::prev(after);
}

}  // namespace

bool History::add(RestorePoint point, const Versions& all, const VersionRecord& record) {
  point.number = points.empty() ? 1 : points.back().number + 1;
  Versions changes;
  for (const auto& [name, track] : tracks)
    if (!all.contains(name) && track.rbegin()->second.state != Version::State::absent) changes[name] = {};
  for (const auto& [name, version] : all) {
    const Version last = version_at(point, name);
    if (version.id != 0 && version.id < last.id) return false;  // another primary has continued the backup
    if (version != last && !(version.id == last.id && last.state == Version::State::lost))
      changes[name] = version;
  }
  if (changes.empty() && point.name.empty()) return false;
  // A small difference between two clocks must not reverse two labels. A larger one stays, so that find()
  // sees it.
  constexpr std::int64_t kSmallDifferenceMs = 5000;
  if (!points.empty() && points.back().time_ms - point.time_ms < kSmallDifferenceMs)
    point.time_ms = std::max(point.time_ms, points.back().time_ms + 1);
  point.progress_ms =
      std::max({point.progress_ms, progress_ms, points.empty() ? 0 : points.back().progress_ms});
  if (record.precedes_start) note_update(*this, record.version);
  if (!record.version.empty()) application = record.version;
  for (const auto& [name, version] : changes) tracks[name][point.number] = version;
  points.push_back(std::move(point));
  return true;
}

void History::thin_out() {
  if (points.empty()) return;
  if (retention[Keep::within] != 0 && point_of_age(*this, retention[Keep::within]) != nullptr)
    follows_older_backup = false;
  std::vector<RestorePoint> kept;
  for (std::size_t i = 0; i + 1 < points.size(); ++i) points[i].replaced_ms = end_ms(*this, i);
  for (std::size_t i = 0; i + 1 < points.size(); ++i)
    if (progress_ms - points[i + 1].progress_ms < lifetime_ms(*this, points[i], points[i + 1]))
      kept.push_back(points[i]);
  kept.push_back(points.back());
  if (kept.size() == points.size()) return;
  points = std::move(kept);
  for (auto& [name, track] : tracks) {
    for (auto version = track.begin(); std::next(version) != track.end();) {
      const auto user = std::ranges::lower_bound(points, version->first, {}, &RestorePoint::number);
      version = user != points.end() && user->number < std::next(version)->first ? std::next(version)
                                                                                 : track.erase(version);
    }
  }
}

// The points between two believed ones have wrong labels. Progress is never faster than the true time, so it
// gives each of them an earliest and a latest time.
Result<const RestorePoint*> History::find(std::int64_t time_ms, std::int64_t now_ms) const {
  constexpr std::int64_t kUploadDelayMs = Policy::kMinute;  // from a point's label to its progress
  if (const auto exact = std::ranges::find(points, time_ms, &RestorePoint::time_ms); exact != points.end())
    return &*exact;
  const auto is_past = [time_ms](const RestorePoint& point) { return point.time_ms <= time_ms; };
  if (points.empty() || (time_ms >= now_ms && std::ranges::all_of(points, is_past)))
    return points.empty() ? nullptr : &points.back();
  if (std::ranges::none_of(points, is_past) && std::ranges::is_sorted(points, {}, &RestorePoint::time_ms))
    return nullptr;

  const bool knows_present = !is_in_future(time_ms, now_ms);
  std::optional<std::size_t> before;
  std::size_t after = points.size();
  for (const std::size_t i : believed_points(*this, knows_present ? now_ms + Policy::kMinute : INT64_MAX)) {
    if (!is_past(points[i])) after = i;
    if (is_past(points[i]) && !before) before = i;
  }
  const RestorePoint present{.time_ms = std::max(now_ms, time_ms), .progress_ms = progress_ms};
  const RestorePoint& end = after != points.size() ? points[after] : present;
  const RestorePoint* found = before ? &points[*before] : nullptr;
  for (std::size_t i = before ? *before + 1 : 0; i < after; ++i) {
    const RestorePoint& point = points[i];
    const std::int64_t earliest_ms =
        before ? points[*before].time_ms + (point.progress_ms - points[*before].progress_ms) - kUploadDelayMs
               : INT64_MIN;
    const std::int64_t latest_ms = end.time_ms - (end.progress_ms - point.progress_ms) + kUploadDelayMs;
    if (time_ms < earliest_ms) break;
    if (time_ms < std::min(latest_ms, end.time_ms)) return unclear_time(found, point);
    found = &point;
  }
  for (std::size_t i = 0; i < points.size(); ++i)
    if (&points[i] != found && claims(*this, i, time_ms)) return unclear_time(found, points[i]);
  return found;
}

const RestorePoint* History::find(const std::string& name) const {
  const auto found = std::ranges::find(points, name, &RestorePoint::name);
  return found != points.end() && !name.empty() ? &*found : nullptr;
}

const RestorePoint* History::find(const Update& update) const {
  const auto found = std::ranges::find(points, update.point, &RestorePoint::number);
  return found != points.end() ? &*found : nullptr;
}

const RestorePoint* History::latest() const {
  const auto last = std::ranges::find_last_if(
      points, [](const RestorePoint& point) { return !point.name.starts_with(kLaterCommitsPoint); });
  return last.empty() ? nullptr : &last.front();
}

const RestorePoint& History::oldest_continuous() const {
  CHECK(!points.empty());
  const RestorePoint* const oldest =
      retention[Keep::within] != 0 ? point_of_age(*this, retention[Keep::within]) : nullptr;
  return oldest != nullptr ? *oldest : points.front();
}

Version History::version_at(const RestorePoint& point, const std::string& name) const {
  const auto track = tracks.find(name);
  return track != tracks.end() ? version_in(track->second, point.number) : Version();
}

Versions History::versions_at(const RestorePoint& point) const {
  Versions all;
  for (const auto& [name, track] : tracks)
    if (const Version version = version_in(track, point.number); version.state != Version::State::absent)
      all[name] = version;
  return all;
}

bool History::is_lasting(const RestorePoint& point) const {
  const bool ends_interval =
      &point != &points.back() && point.time_ms / interval_ms != (&point + 1)->time_ms / interval_ms;
  return ends_interval || point.is_pinned || !point.name.empty() || precedes_update(*this, point);
}

bool History::is_lost(const RestorePoint& point) const {
  return std::ranges::any_of(tracks, [&point](const auto& track) {
    return version_in(track.second, point.number).state == Version::State::lost;
  });
}

Needs History::needs(const std::string& name) const {
  Needs needs{.retention_ms = retention[Keep::within], .progress_ms = progress_ms};
  const auto track = tracks.find(name);
  if (track == tracks.end()) return needs;
  for (auto it = track->second.begin(); it != track->second.end(); ++it) {
    const Version& version = it->second;
    if (needs.retention_ms != 0) needs.known = std::max(needs.known, version.id);
    if (!version.has_content()) continue;
    needs.points.insert(version.id);
    if (version.state == Version::State::lost) needs.lost.insert(version.id);
    const std::uint64_t end = std::next(it) != track->second.end() ? std::next(it)->first : UINT64_MAX;
    const auto first = std::ranges::lower_bound(points, it->first, {}, &RestorePoint::number);
    if (first != points.end()) needs.since_ms.emplace(version.id, first->progress_ms);
    for (auto point = first;
         point != points.end() && point->number < end && !needs.lasting.contains(version.id); ++point)
      if (point + 1 == points.end() || is_lasting(*point)) needs.lasting.insert(version.id);
  }
  if (needs.retention_ms == 0) return needs;
  if (const RestorePoint* const thinned = point_of_age(*this, every_interval_ms))
    needs.thinnable = version_in(track->second, thinned->number).id;
  if (const RestorePoint* const oldest = point_of_age(*this, needs.retention_ms)) {
    const Version version = version_in(track->second, oldest->number);
    needs.oldest = version.id;
    needs.is_oldest_deleted = version.state == Version::State::absent;
  }
  return needs;
}

}  // namespace sluice::backup
