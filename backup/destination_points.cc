// The part of Destination that makes and stores restore points (docs/internals/restore-points.md).
#include <algorithm>

#include "backup/destination.h"

namespace sluice::backup {
namespace {

using std::chrono::milliseconds;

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

void Destination::schedule_cut(Duration delay) {
  schedule(Chore::make_cut, std::max(delay, next_cut_.load() - monotonic_now()));
}

// Capture can be busy with one large database for minutes, which must not stop the uploads of the others.
void Destination::capture_recent_commits() {
  constexpr auto kLongestWait = milliseconds(100);
  if (!capture_) return;
  const std::uint64_t wanted = captures_begun_ + 1;
  schedule(Chore::capture, Duration::zero());
  for (const MonotonicTime until = deadline_in(kLongestWait);
       captures_ended_ < wanted && monotonic_now() < until;)
    std::this_thread::sleep_for(milliseconds(1));
}

// A cut becomes a restore point only if an upload of the files has read the manifest at that moment. While
// such an upload is running or failing, cuts only let the databases go on.
void Destination::make_cut() {
  if (monotonic_now() < next_cut_.load()) return schedule_cut(Duration::zero());
  // Before has_changes(), because a database's new mode or owner counts as a change only after this call.
  note_entries();
  if (!recorder_.has_changes()) return;
  capture_recent_commits();
  const bool has_new_files = local_.manifest().end() != tree_.uploaded_end();
  const bool was_idle = has_new_files && is_tree_idle_.exchange(false);
  if (has_new_files) schedule(Chore::save_tree, Duration::zero());
  was_idle ? schedule_cut(milliseconds(policy_.upload_interval_ms)) : cut(std::nullopt);
}

void Destination::cut(std::optional<FunctionRef<storage::Manifest::Cursor()>> read_files) {
  const bool sends_files =
      read_files && local_.manifest().files_end() > tree_.uploaded_end() && tree_.uploaded_end() != 0;
  next_cut_ = deadline_in(milliseconds(sends_files && waiters_ == nullptr ? policy_.interval_with_files_ms()
                                                                          : policy_.upload_interval_ms));
  const auto read = [&] { return read_end_ = (*read_files)(); };
  for (const std::string& name : recorder_.cut(
           read_files ? std::optional<FunctionRef<storage::Manifest::Cursor()>>(read) : std::nullopt))
    uploads_.cut_made(name);
  if (recorder_.has_changes()) schedule_cut(Duration::zero());
}

void Destination::hold_point() {
  note_entries();
  for (const std::string& name : recorder_.hold_cut()) uploads_.cut_made(name);
  schedule(Chore::save_tree, Duration::zero());
}

Result<void> Destination::store_settings(const std::string& key, ByteView content) {
  TRY(prepare());
  return remote_->put(key, content, 0, IfExists::replace);
}

void Destination::add_point(std::int64_t time_ms, const Versions& all, const VersionRecord& application,
                            std::uint32_t mark) {
  history_.add(time_ms, all, application, mark);
  schedule_points();
}

// A point that its own upload has stored can wait for later ones. With waiters, each upload counts by itself.
void Destination::schedule_points() {
  const bool is_urgent = waiters_ == nullptr && history_.unstored_since();
  if (history_.has_unsaved_points())
    schedule(Chore::save_points, is_urgent ? Duration::zero() : next_history_.load() - monotonic_now());
}

/// Waits for a restore point with everything so far, stores it, and returns its time. Gives up if an upload
/// fails that is not among the `refused` ones.
Result<std::int64_t> Destination::store_point(const UploadRequest& request, const Cancelled& cancelled,
                                              const std::set<std::string>& refused) {
  constexpr auto kPoll = milliseconds(2);
  // save_tree() has just made a cut. If that is dropped, the changes that caused it lead to another one.
  for (const std::uint64_t wanted = recorder_.counts().first; recorder_.counts().second < wanted;) {
    if (cancelled_ || cancelled()) return make_error(Errc::cancelled, "the upload has not finished");
    const BackupStatus now = board_.status();
    for (const std::string& name : board_.failing(StatusBoard::Work::upload))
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

// A point has all databases and files. It has a database as unknown if the store keeps refusing it.
Result<void> Destination::count_uploads(const Cancelled& cancelled) {
  if (waiters_ != nullptr) return {};
  std::set<std::string> refused;
  for (const auto& [name, outcome] : upload_now("", {}, cancelled)) {
    if (outcome.has_value()) continue;
    if (name.empty() || is_outage(outcome.error())) return outcome.error();
    refused.insert(name);
  }
  TRY(store_point({}, cancelled, refused));
  return {};
}

BarrierToken Destination::start_of_term() const {
  return {{lineage_->number().value(), 0}, lineage_->current()->id};
}

Result<void> Destination::record_barrier(const BarrierToken& token) {
  if (!token.has_same_primary(start_of_term()))
    return make_error(Errc::unavailable, "this node has changed its role meanwhile; try again");
  heartbeats_.set_barrier(token);
  // A node that has only recovered the backup leaves it alone, so its followers learn of no token.
  const Result<void> written = write_heartbeat(HeartbeatWriter::When::always);
  return written.has_error() && written.error().code == Errc::busy && !has_own_uploads() ? Result<void>()
                                                                                         : written;
}

/// False for a node that has recovered the backup and not changed it. Its former owner can still return to
/// it.
bool Destination::has_own_uploads() const {
  return (tree_.uploaded_identity() != 0 && !tree_.has_foreign_head()) ||
         std::ranges::any_of(uploads_.heads(), [this](const auto& head) {
           return head.second.origin && head.second.origin->cluster == lineage_->cluster;
         });
}

/// How often an idle primary stores its progress.
std::int64_t Destination::progress_interval_ms() const {
  std::int64_t retention_ms = 0;
  history_.inspect(
      [&retention_ms](const History& history) { retention_ms = history.retention[Keep::within]; });
  return std::min(retention_ms != 0 ? retention_ms / 4 + 1 : INT64_MAX, 60 * Policy::kMinute);
}

Result<void> Destination::save_history() {
  if (!has_own_uploads()) return {};
  const bool has_points = history_.has_unsaved_points();
  if (has_points)
    next_history_ =
        deadline_in(milliseconds(std::min(kPointsPerSave * policy_.upload_interval_ms, Policy::kMinute)));
  TRY(note_saved(history_.save()));
  // Only a later save lets the points between two intervals go.
  if (has_points)
    schedule(Chore::save_history,
             milliseconds(policy_.level0_retention_ms + policy_.compaction_intervals_ms[0]));
  schedule_points();
  return {};
}

Result<void> Destination::edit_history(FunctionRef<Result<void>(History&)> edit) {
  TRY(prepare());
  return note_saved(history_.save(edit));
}

/// Returns `saved`. A full store needs its maintenance too.
Result<void> Destination::note_saved(Result<void> saved) {
  if (saved.has_value() || saved.error().code == Errc::no_space) history_saved();
  return saved;
}

/// Updates the status, and schedules the maintenance of whatever the points no longer need.
void Destination::history_saved() {
  std::vector<std::string> due;
  history_.inspect([&](const History& history) {
    MutexLock lock(offer_mutex_);
    offer_ = describe_history(history, policy_.retention);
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
  const auto delay = milliseconds(progress_interval_ms());
  for (const std::string& name : due)
    name.empty() ? schedule_tree_expiry() : maintenance_.schedule(name, deadline_in(delay / 4));
  schedule(Chore::save_history, delay);
}

// The cuts come first, because one of them may just be becoming a restore point.
Needs Destination::needs_of(const std::string& name, std::uint64_t deletion) {
  Needs pending = recorder_.needs(name);
  Needs needs = history_.needs(name, deletion);
  needs.points.merge(pending.points);
  needs.lasting.merge(pending.lasting);
  needs.known = std::max(needs.known, pending.known);
  return needs;
}

Result<void> Destination::add_named_point(const std::string& name) {
  const std::vector<NamedPoint> copies = board_.status().named_points;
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
    history.add({.time_ms = local_.clock().wall_ms(), .name = name}, all);
    return {};
  });
}

Result<void> Destination::pin_point(std::int64_t time_ms) {
  return edit_history([time_ms](History& history) -> Result<void> {
    if (!std::ranges::contains(history.points, time_ms, &RestorePoint::time_ms))
      return make_error(Errc::not_found, "the restore point of " + format_utc(time_ms) + " has expired");
    for (RestorePoint& point : history.points) point.is_pinned = point.is_pinned || point.time_ms == time_ms;
    return {};
  });
}

Result<bool> Destination::remove_named_point(const std::string& name) {
  bool has_removed = false;
  TRY(edit_history([&](History& history) {
    for (RestorePoint& point : history.points)
      if (point.name == name) has_removed = !std::exchange(point.name, "").empty();
    return Result<void>();
  }));
  if (has_removed) return true;
  TRY_ASSIGN(has_removed, backup::remove_named_point(*remote_, name));
  TRY(read_copied_points());
  return has_removed;
}

Result<std::vector<RestorePoint>> Destination::shorten_retention(bool is_dry_run) {
  std::vector<RestorePoint> removed;
  const auto shorten = [&](History& history) {
    removed = apply_retention(history, adopt_retention(history.retention, policy_.retention, true));
    return Result<void>();
  };
  TRY(prepare());
  History copy;
  history_.inspect([&copy](const History& history) { copy = history; });
  TRY(is_dry_run ? shorten(copy) : edit_history(shorten));
  return removed;
}

}  // namespace sluice::backup
