#include "backup/maintenance/history_keeper.h"

#include "backup/archive/point.h"

namespace sluice::backup {
namespace {

/// Limits the size of the object that each save() replaces.
constexpr std::int64_t kProgressPerCompleteList = 60 * Policy::kMinute;
constexpr std::uint64_t kLeastBytesPerCompleteList = 8u << 20;

/// The database that has changed last is the most likely one to change next.
std::string find_busy_database(const History& history) {
  std::string busy;
  std::uint64_t last = 0;
  for (const auto& [name, track] : history.tracks) {
    const auto& [point, version] = *track.rbegin();
    if (!name.empty() && version.has_content() && point > last) std::tie(busy, last) = std::tie(name, point);
  }
  return busy;
}

}  // namespace

Retention adopt_retention(Retention stored, const WantedRetention& wanted, bool may_shorten) {
  for (std::size_t tier = 0; tier < stored.size(); ++tier) {
    const auto length = [tier](std::int64_t value) {
      return tier == Keep::within && value == 0 ? INT64_MAX : value;
    };
    if (wanted[tier] && (may_shorten || length(*wanted[tier]) > length(stored[tier])))
      stored[tier] = *wanted[tier];
  }
  return stored;
}

// A damaged list must not stop the uploads. Nothing expires meanwhile, and save() reports the damage.
Result<void> HistoryKeeper::load(bool has_older_objects) {
  MutexLock writing(write_mutex_);
  has_older_objects_ = has_older_objects;
  const Result<void> loaded = reload();
  return loaded.has_error() && loaded.error().code == Errc::corrupt ? Result<void>() : loaded;
}

Result<void> HistoryKeeper::reload() {
  TRY_ASSIGN(History stored, read_history(remote_, &place_));
  MutexLock lock(mutex_);
  is_own_list_ = false;
  last_listed_ = place_.last_listed;
  // If the bucket has lost the list, the one in memory takes its place.
  if (place_.sequence != 0 || history_.cluster == 0) {
    if (place_.sequence == 0) stored.follows_older_backup = has_older_objects_;
    stored.retention = adopt_retention(stored.retention, policy_.retention, place_.sequence == 0);
    stored.interval_ms = policy_.compaction_intervals_ms[0];
    history_ = std::move(stored);
    saved_progress_ms_ = history_.progress_ms;
    for (Unsaved& one : unsaved_) append(one);
  }
  is_current_ = true;
  return {};
}

// An outage of the store is no progress.
std::int64_t HistoryKeeper::progress_at(MonotonicTime time) const {
  const std::int64_t elapsed_ms =
      std::chrono::duration_cast<std::chrono::milliseconds>(time - saved_at_).count();
  return saved_progress_ms_ + std::min(elapsed_ms, 2 * kProgressPerCompleteList);
}

/// Returns false if the list has that state already.
bool HistoryKeeper::append(Unsaved& one) {
  const bool is_new = history_.add(one.point, one.all, one.record);
  one.is_stored = !is_new || (is_own_list_ && one.mark == mark_of_point(history_.points.back().number));
  return is_new;
}

void HistoryKeeper::add(std::int64_t time_ms, const Versions& all, const VersionRecord& record,
                        std::uint32_t mark) {
  MutexLock lock(mutex_);
  Unsaved one{
      {.time_ms = time_ms, .progress_ms = progress_at(clock_.now())}, all, record, mark, clock_.now()};
  if (append(one)) unsaved_.push_back(std::move(one));
  has_own_point_ = true;
}

// A predecessor with `sync: backup` may have confirmed uploads that only this term's first point has.
bool HistoryKeeper::may_count_only_points() const {
  return counts_only_points_ && (has_own_point_ || history_.counts_only_points);
}

std::uint32_t HistoryKeeper::next_mark(const std::string& name) const {
  MutexLock lock(mutex_);
  const bool is_found =
      is_own_list_ && history_.busy_database == name && std::ranges::all_of(unsaved_, &Unsaved::is_stored);
  return is_found ? mark_of_point(history_.points.back().number + 1) : 0;
}

std::optional<MonotonicTime> HistoryKeeper::unstored_since() const {
  MutexLock lock(mutex_);
  const auto first = std::ranges::find(unsaved_, false, &Unsaved::is_stored);
  return first != unsaved_.end() ? std::optional(first->added) : std::nullopt;
}

Result<void> HistoryKeeper::save(std::optional<FunctionRef<Result<void>(History&)>> edit) {
  MutexLock writing(write_mutex_);
  const Result<void> written = write(edit);
  return written.has_error() && !is_current_ && written.error().code == Errc::exists ? write(edit) : written;
}

Result<void> HistoryKeeper::announce_what_counts() {
  const auto is_announced = [this] {
    const MutexLock lock(mutex_);
    return last_listed_ == 0 || history_.counts_only_points == may_count_only_points();
  };
  if (is_announced()) return {};
  MutexLock writing(write_mutex_);
  const auto nothing_else = [](History&) { return Result<void>(); };
  return is_announced() ? Result<void>() : write(nothing_else);
}

// A primary that adds points has just uploaded, so it is the backup's writer. Any other first looks whether a
// successor has taken over.
Result<void> HistoryKeeper::write(std::optional<FunctionRef<Result<void>(History&)>> edit) {
  if (is_current_ && !has_unsaved_points()) {
    TRY_ASSIGN(const std::uint64_t latest, latest_history(remote_));
    is_current_ = latest == place_.sequence;
  }
  if (!is_current_) TRY(reload());
  History next;
  std::size_t saved = 0;
  MonotonicTime now;
  {
    MutexLock lock(mutex_);
    next = history_;
    next.counts_only_points = may_count_only_points();
    saved = unsaved_.size();
    now = clock_.now();
    next.progress_ms = progress_at(now);
  }
  if (next.cluster == lineage_.cluster && next.epoch > lineage_.number().value() && !lineage_.is_static())
    return make_error(Errc::stale_epoch,
                      fmt::format("the primary of epoch {} writes {} now", next.epoch, remote_.url()));
  if (next.cluster != lineage_.cluster && saved == 0 && !edit) return {};
  next.cluster = lineage_.cluster;
  next.epoch = lineage_.number().value();
  next.every_upload_ms = policy_.level0_retention_ms;
  next.interval_ms = policy_.compaction_intervals_ms[0];
  next.every_interval_ms = policy_.level1_retention_ms;
  next.heads = heads_();
  next.busy_database = find_busy_database(next);
  if (edit) TRY((*edit)(next));
  next.thin_out();

  is_current_ = false;
  const bool is_complete_list_due =
      !complete_at_ms_ || next.progress_ms - *complete_at_ms_ >= kProgressPerCompleteList ||
      place_.recent_bytes > std::max(kLeastBytesPerCompleteList, 2 * place_.complete_bytes);
  const bool is_complete = edit || place_.first_recent == 0 || is_complete_list_due;
  const Result<void> written = is_complete ? write_complete_history(remote_, next, place_)
                                           : write_recent_history(remote_, next, place_);
  if (written.has_error() && written.error().code == Errc::no_space) expire_without_saving(next);
  TRY(written);
  if (is_complete) complete_at_ms_ = next.progress_ms;
  is_current_ = true;
  MutexLock lock(mutex_);
  history_ = std::move(next);
  is_own_list_ = true;
  last_listed_ = place_.last_listed;
  saved_progress_ms_ = history_.progress_ms;
  saved_at_ = now;
  unsaved_.erase(unsaved_.begin(), unsaved_.begin() + static_cast<std::ptrdiff_t>(saved));
  for (Unsaved& one : unsaved_) append(one);
  return {};
}

// A full store has room for the list only after the maintenance has removed what the retention lets go.
void HistoryKeeper::expire_without_saving(const History& next) {
  is_current_ = true;
  complete_at_ms_.reset();
  MutexLock lock(mutex_);
  history_.retention = next.retention;
  history_.progress_ms = next.progress_ms;
  history_.thin_out();
}

void HistoryKeeper::inspect(FunctionRef<void(const History&)> visit) const {
  MutexLock lock(mutex_);
  visit(history_);
}

// No point has a deletion that an older version has made, or that followed the last point of a term. Its
// retention period begins when the maintenance finds it.
Needs HistoryKeeper::needs(const std::string& name, std::uint64_t deletion) {
  MutexLock lock(mutex_);
  if (deletion != 0 && !history_.points.empty()) {
    History::Track& track = history_.tracks[name];
    if (track.empty()) track[history_.points.back().number + 1] = {};
    if (Version& last = track.rbegin()->second; last == Version()) last.id = deletion;
  }
  Needs needs = history_.needs(name);
  needs.progress_ms = progress_at(clock_.now());
  if (const auto track = history_.tracks.find(name);
      track != history_.tracks.end() && name == history_.busy_database)
    if (const auto first = track->second.upper_bound(last_listed_); first != track->second.end())
      needs.unlisted = first->second.id;
  return needs;
}

std::uint64_t HistoryKeeper::highest_version(const std::string& name) const {
  MutexLock lock(mutex_);
  std::uint64_t highest = 0;
  if (const auto track = history_.tracks.find(name); track != history_.tracks.end())
    for (const auto& [point, version] : track->second) highest = std::max(highest, version.id);
  return highest;
}

void HistoryKeeper::forget(const std::string& name) {
  MutexLock lock(mutex_);
  const auto track = history_.tracks.find(name);
  if (track != history_.tracks.end() && track->second.size() == 1 &&
      !track->second.begin()->second.has_content())
    history_.tracks.erase(track);
}

bool HistoryKeeper::has_unsaved_points() const {
  MutexLock lock(mutex_);
  return !unsaved_.empty();
}

}  // namespace sluice::backup
