#include "backup/term/point_maker.h"

#include <algorithm>
#include <thread>

#include "backup/restore/deferred.h"
#include "backup/term/database_upkeep.h"
#include "backup/term/file_backup.h"
#include "backup/term/write_access.h"

namespace sluice::backup {
namespace {

/// While points follow each other, one request lists those of this many uploads.
constexpr std::int64_t kPointsPerSave = 10;
/// For how long the status reports lost points that have no name.
constexpr std::int64_t kLossReportMs = 7 * Policy::kDay;

/// Applies `retention` to `history`, and returns the points that it removes.
std::vector<RestorePoint> apply_retention(History& history, const Retention& retention) {
  std::vector<RestorePoint> removed = history.points;
  history.retention = retention;
  history.thin_out();
  std::erase_if(removed, [&history](const RestorePoint& point) {
    return std::ranges::binary_search(history.points, point.number, {}, &RestorePoint::number);
  });
  return removed;
}

/// The fields of a status that follow from `history`.
BackupStatus describe_history(const History& history, const WantedRetention& wanted) {
  BackupStatus status{.url = "", .last_error = "", .failing = {}, .stored_bytes = history.stored_bytes};
  if (history.points.empty()) return status;
  const RestorePoint& oldest = history.oldest_continuous();
  status.restorable_from_ms = oldest.time_ms;
  const bool has_recent_loss =
      history.loss_found_at_ms != 0 && history.progress_ms - history.loss_found_at_ms < kLossReportMs;
  std::vector<RestorePoint> lost;
  for (const RestorePoint& point : history.points) {
    const bool is_listed = !point.name.empty() || point.number < oldest.number;
    const bool is_lost = (is_listed || has_recent_loss) && history.is_lost(point);
    if (is_listed)
      (point.name.empty() ? status.kept_points : status.named_points)
          .push_back({point.name, point.time_ms, is_lost});
    if (is_lost && point.number >= oldest.number)
      status.restorable_from_ms = &point == &history.points.back() ? 0 : (&point + 1)->time_ms;
    if (is_lost && (has_recent_loss || !point.name.empty())) lost.push_back(point);
  }
  for (const Update& update : history.updates)
    if (const RestorePoint* const point = history.find(update))
      status.updates.push_back(
          {describe_update(update.from, update.to), point->time_ms, history.is_lost(*point)});
  status.lost_points = lost.empty() ? history.damage : describe_lost_points(lost);
  if (const Retention shorter = adopt_retention(history.retention, wanted, true);
      shorter != history.retention) {
    History shortened = history;
    status.points_beyond_settings = apply_retention(shortened, shorter).size();
  }
  return status;
}

}  // namespace

PointMaker::PointMaker(const TermParts& parts, std::function<void()> capture,
                       PointRecorder::WholeState whole_state)
    : p_(parts),
      capture_(std::move(capture)),
      recorder_(p_.local, p_.context, std::bind_front(&PointMaker::add_point, this), std::move(whole_state)) {
  for (const auto& [name, error] : p_.local.damaged()) recorder_.note_unknown(name);
  for (const DeferredDatabase& database :
       value_or(read_deferred(p_.local), {}, "the node has refused to start then"))
    recorder_.note_unknown(database.name);
}

void PointMaker::manifest_changed() {
  recorder_.manifest_changed();
  // The steps of one save share an upload.
  schedule_cut(std::chrono::milliseconds(p_.policy.upload_interval_ms));
}

Duration PointMaker::cut_delay() const {
  const MutexLock lock(mutex_);
  return next_cut_ - monotonic_now();
}

bool PointMaker::is_cut_due() const {
  return cut_delay() <= Duration::zero();
}

void PointMaker::schedule_cut(Duration delay) {
  p_.schedule(Chore::make_cut, std::max(delay, cut_delay()));
}

void PointMaker::capture() {
  {
    const MutexLock lock(mutex_);
    ++captures_begun_;
  }
  capture_();
  const MutexLock lock(mutex_);
  ++captures_ended_;
  captured_.notify_all();
}

// Capture can be busy with one large database for minutes, which must not stop the uploads of the others.
void PointMaker::capture_recent_commits() {
  constexpr auto kLongestWait = std::chrono::milliseconds(100);
  if (!capture_) return;
  const std::uint64_t wanted = [this] {
    const MutexLock lock(mutex_);
    return captures_begun_ + 1;
  }();
  p_.schedule(Chore::capture, Duration::zero());
  const MonotonicTime until = deadline_in(kLongestWait);
  const MutexLock lock(mutex_);
  while (captures_ended_ < wanted && captured_.wait_until(mutex_, until)) {
  }
}

void PointMaker::save_points() {
  if (history_.has_unsaved_points()) p_.schedule(Chore::save_history, Duration::zero());
}

// An excluded database counts as uploaded at every TXID, because a rename of it waits for its source too.
void PointMaker::changed(const std::string& name) {
  if (p_.policy.excluded.matches(name)) {
    if (p_.waiters != nullptr) p_.waiters->uploaded(name, Txid(UINT64_MAX));
    return;
  }
  p_.uploads.changed(name);
  recorder_.changed(name);
  schedule_cut(Duration::zero());
}

// A cut becomes a restore point only if an upload of the files has read the manifest at that moment. While
// such an upload is running or failing, cuts only let the databases go on.
void PointMaker::make_cut() {
  if (!is_cut_due()) return schedule_cut(Duration::zero());
  // Before has_changes(), because a database's new mode or owner counts as a change only after this call.
  p_.files.note_entries();
  if (!recorder_.has_changes()) return;
  capture_recent_commits();
  const bool has_new_files = p_.local.manifest().end() != p_.files.uploader().uploaded_end();
  const bool was_idle = has_new_files && p_.files.reserve();
  if (has_new_files) p_.schedule(Chore::save_tree, Duration::zero());
  was_idle ? schedule_cut(std::chrono::milliseconds(p_.policy.upload_interval_ms)) : cut(std::nullopt);
}

void PointMaker::cut(std::optional<FunctionRef<storage::Manifest::Cursor()>> read_files) {
  const bool sends_files = read_files &&
                           p_.local.manifest().files_end() > p_.files.uploader().uploaded_end() &&
                           p_.files.uploader().uploaded_end() != 0;
  {
    const MutexLock lock(mutex_);
    next_cut_ = deadline_in(std::chrono::milliseconds(sends_files && p_.waiters == nullptr
                                                          ? p_.policy.interval_with_files_ms()
                                                          : p_.policy.upload_interval_ms));
  }
  for (const std::string& name : recorder_.cut(read_files)) p_.uploads.cut_made(name);
  if (recorder_.has_changes()) schedule_cut(Duration::zero());
}

void PointMaker::hold_point() {
  p_.files.note_entries();
  for (const std::string& name : recorder_.hold_cut()) p_.uploads.cut_made(name);
  p_.schedule(Chore::save_tree, Duration::zero());
}

void PointMaker::add_point(std::int64_t time_ms, const Versions& all, const VersionRecord& application,
                           std::uint32_t mark) {
  history_.add(time_ms, all, application, mark);
  schedule_points();
}

// A point that its own upload has stored can wait for later ones. With waiters, each upload counts by itself.
void PointMaker::schedule_points() {
  const bool is_urgent = p_.waiters == nullptr && history_.unstored_since();
  if (!history_.has_unsaved_points()) return;
  const Duration delay = [this] {
    const MutexLock lock(mutex_);
    return next_history_ - monotonic_now();
  }();
  p_.schedule(Chore::save_points, is_urgent ? Duration::zero() : delay);
}

Result<std::int64_t> PointMaker::store_point(const UploadRequest& request, const Cancelled& cancelled,
                                             const std::set<std::string>& refused) {
  constexpr auto kPoll = std::chrono::milliseconds(2);
  // If the last cut is dropped, the changes that caused it lead to another one.
  for (const std::uint64_t wanted = recorder_.counts().first; recorder_.counts().second < wanted;) {
    if (p_.cancelled || cancelled()) return make_error(Errc::cancelled, "the upload has not finished");
    if (!recorder_.whole_state())
      return make_error(Errc::busy, "there is no restore point until the undo is finished");
    const BackupStatus now = p_.board.status();
    for (const std::string& name : p_.board.failing(StatusBoard::Work::upload))
      if (const auto failure = now.failing.find(name);
          failure != now.failing.end() && !refused.contains(name))
        return make_error(Errc::unavailable, failure->second);
    std::this_thread::sleep_for(kPoll);
  }
  const auto pin = [&request](History& history) {
    if (request.pin && !history.points.empty()) history.points.back().is_pinned = true;
    return Result<void>();
  };
  const bool replaces_lost_list = request.check && has_own_uploads();
  const bool writes_whole_list = request.pin || request.take_over || replaces_lost_list;
  TRY(writes_whole_list ? edit_history(pin) : save_history());
  std::int64_t time_ms = 0;
  history_.inspect([&time_ms](const History& history) {
    time_ms = history.points.empty() ? 0 : history.points.back().time_ms;
  });
  return time_ms;
}

bool PointMaker::has_own_uploads() const {
  return (p_.files.uploader().uploaded_identity() != 0 && !p_.files.uploader().has_foreign_head()) ||
         std::ranges::any_of(p_.uploads.heads(), [this](const auto& head) {
           return head.second.origin && head.second.origin->cluster == p_.lineage.cluster;
         });
}

std::int64_t PointMaker::progress_interval_ms() const {
  std::int64_t retention_ms = 0;
  history_.inspect(
      [&retention_ms](const History& history) { retention_ms = history.retention[Keep::within]; });
  return std::min(retention_ms != 0 ? retention_ms / 4 + 1 : INT64_MAX, 60 * Policy::kMinute);
}

Result<void> PointMaker::save_history() {
  if (!has_own_uploads()) return {};
  const bool has_points = history_.has_unsaved_points();
  if (has_points) {
    const MutexLock lock(mutex_);
    next_history_ = deadline_in(
        std::chrono::milliseconds(std::min(kPointsPerSave * p_.policy.upload_interval_ms, Policy::kMinute)));
  }
  TRY(note_saved(history_.save()));
  // Only a later save lets the points between two intervals go.
  if (has_points)
    p_.schedule(Chore::save_history, std::chrono::milliseconds(p_.policy.level0_retention_ms +
                                                               p_.policy.compaction_intervals_ms[0]));
  schedule_points();
  return {};
}

Result<void> PointMaker::edit_history(FunctionRef<Result<void>(History&)> edit) {
  TRY(p_.access.prepare());
  return note_saved(history_.save(edit));
}

/// Returns `saved`. A full store needs its maintenance too.
Result<void> PointMaker::note_saved(Result<void> saved) {
  if (saved.has_value() || saved.error().code == Errc::no_space) history_saved();
  return saved;
}

void PointMaker::history_saved() {
  std::vector<std::string> due;
  history_.inspect([&](const History& history) {
    BackupStatus offer = describe_history(history, p_.policy.retention);
    const MutexLock lock(mutex_);
    offer_ = std::move(offer);
    if (history.points.empty() || history.retention[Keep::within] == 0) return;
    const RestorePoint& oldest = history.oldest_continuous();
    if (history.progress_ms - oldest.progress_ms < history.retention[Keep::within]) return;
    for (const auto& [name, track] : history.tracks) {
      const auto after = track.upper_bound(oldest.number);
      if (after == track.begin()) continue;
      const std::pair now(std::prev(after)->second.id, static_cast<std::size_t>(after - track.begin()));
      if (std::exchange(expired_[name], now) != now) due.push_back(name);
    }
  });
  const auto delay = std::chrono::milliseconds(progress_interval_ms());
  for (const std::string& name : due)
    name.empty() ? p_.files.schedule_tree_expiry() : p_.upkeep.schedule(name, delay / 4);
  p_.schedule(Chore::save_history, delay);
}

// The cuts come first, because one of them may just be becoming a restore point.
Needs PointMaker::needs_of(const std::string& name, std::uint64_t deletion) {
  Needs pending = recorder_.needs(name);
  Needs needs = history_.needs(name, deletion);
  needs.points.merge(pending.points);
  needs.lasting.merge(pending.lasting);
  needs.known = std::max(needs.known, pending.known);
  return needs;
}

Result<void> PointMaker::add_named_point(const std::string& name) {
  const std::vector<NamedPoint> copies = p_.board.status().named_points;
  return edit_history([&](History& history) -> Result<void> {
    if (history.find(name) != nullptr || std::ranges::count(copies, name, &NamedPoint::name) != 0)
      return make_error(Errc::exists, "the point " + name +
                                          " exists; choose another name, or `sluice backup point remove` it");
    if (history.points.empty())
      return make_error(Errc::not_found, "there is no database and no file to keep");
    const Versions all = history.versions_at(history.points.back());
    for (const auto& [database, version] : all)
      if (version.state == Version::State::unknown)
        return make_error(Errc::unavailable, database +
                                                 " is still being restored, or cannot be backed up, so the "
                                                 "point would lack it; see `sluice status`");
    history.add({.time_ms = p_.local.clock().wall_ms(), .name = name}, all);
    return {};
  });
}

Result<void> PointMaker::pin_point(std::int64_t time_ms) {
  return edit_history([time_ms](History& history) -> Result<void> {
    if (!std::ranges::contains(history.points, time_ms, &RestorePoint::time_ms))
      return make_error(Errc::not_found, "the restore point of " + format_utc(time_ms) + " has expired");
    for (RestorePoint& point : history.points) point.is_pinned = point.is_pinned || point.time_ms == time_ms;
    return {};
  });
}

Result<bool> PointMaker::remove_named_point(const std::string& name) {
  bool has_removed = false;
  TRY(edit_history([&](History& history) {
    for (RestorePoint& point : history.points)
      if (point.name == name) has_removed = !std::exchange(point.name, "").empty();
    return Result<void>();
  }));
  if (has_removed) return true;
  TRY_ASSIGN(has_removed, backup::remove_named_point(p_.remote, name));
  TRY(read_copied_points());
  return has_removed;
}

Result<std::vector<RestorePoint>> PointMaker::shorten_retention(bool is_dry_run) {
  std::vector<RestorePoint> removed;
  const auto shorten = [&](History& history) {
    removed = apply_retention(history, adopt_retention(history.retention, p_.policy.retention, true));
    return Result<void>();
  };
  TRY(p_.access.prepare());
  History copy;
  history_.inspect([&copy](const History& history) { copy = history; });
  TRY(is_dry_run ? shorten(copy) : edit_history(shorten));
  return removed;
}

Result<void> PointMaker::read_copied_points() {
  TRY_ASSIGN(auto points, list_named_points(p_.remote));
  p_.board.set_named_points(std::move(points));
  return {};
}

void PointMaker::add_to(BackupStatus& status) const {
  // An upload counts once its point is stored.
  for (const auto since : {recorder_.incomplete_since(), history_.unstored_since()})
    if (since && p_.waiters == nullptr && has_own_uploads())
      status.lag_ms =
          std::max(status.lag_ms, 1 + (p_.local.clock().now() - *since) / std::chrono::milliseconds(1));
  const MutexLock lock(mutex_);
  status.restorable_from_ms = offer_.restorable_from_ms;
  status.named_points.insert(status.named_points.end(), offer_.named_points.begin(),
                             offer_.named_points.end());
  status.kept_points = offer_.kept_points;
  status.updates = offer_.updates;
  status.stored_bytes = offer_.stored_bytes;
  status.lost_points = offer_.lost_points;
  status.points_beyond_settings = offer_.points_beyond_settings;
}

}  // namespace sluice::backup
