#include "backup/upload_queue.h"

#include <algorithm>

#include "storage/tree/manifest/manifest.h"

namespace sluice::backup {
namespace {

constexpr std::size_t kUploadThreads = 8;
/// A database whose upload fails this often in a row no longer holds back the restore points of the others.
constexpr unsigned kFailuresOfOneDatabase = 3;
constexpr auto kCancelPoll = std::chrono::milliseconds(100);

bool is_refusal(const Error& error) {
  return error.code == Errc::position || error.code == Errc::stale_epoch;
}

template <class T>
bool lacks_space(const Result<T>& outcome) {
  return outcome.has_error() && outcome.error().code == Errc::no_space;
}

Version version_of(const std::optional<DatabasePoint>& head) {
  if (!head) return {};
  return {head->txid.value(), head->is_deletion() ? Version::State::absent : Version::State::present};
}

void add_request(UploadRequest& to, const UploadRequest& other) {
  to.pin = to.pin || other.pin;
  to.check = to.check || other.check;
  to.snapshot = to.snapshot || other.snapshot;
  to.take_over = to.take_over || other.take_over;
}

}  // namespace

Duration retry_delay(const Error& error, unsigned failures) {
  // These last until an operator acts, and each attempt may read a whole database.
  const bool lasts = is_refusal(error) || error.code == Errc::no_space || error.code == Errc::corrupt;
  const std::chrono::milliseconds delay(500 << std::min(failures, 8u));
  return std::min<Duration>(delay, std::chrono::seconds(lasts ? 120 : 8));
}

UploadQueue::UploadQueue(storage::Store& local, ObjectStore& remote, const UploadContext& context,
                         PointRecorder& recorder, StatusBoard& board, Hooks hooks)
    : local_(local),
      remote_(remote),
      context_(context),
      recorder_(recorder),
      board_(board),
      hooks_(std::move(hooks)),
      scheduler_("backup-upload", kUploadThreads, [this](const std::string& name) { run(name); }) {}

void UploadQueue::changed(const std::string& name) {
  const bool is_awaited = context_.is_awaited(name);
  MutexLock lock(mutex_);
  Entry& entry = entries_[name];
  if (!is_awaited && !entry.is_hurried) {
    if (!entry.uncut_since) entry.uncut_since = monotonic_now();
    return;
  }
  if (entry.waiting_since) return;
  entry.waiting_since = monotonic_now();
  if (entry.begun == entry.ended) scheduler_.schedule(name, std::max(*entry.waiting_since, entry.not_before));
}

bool UploadQueue::is_left_out(const std::string& name) const {
  const MutexLock lock(mutex_);
  const auto entry = entries_.find(name);
  return entry != entries_.end() && entry->second.own_failures >= kFailuresOfOneDatabase;
}

void UploadQueue::leave_out(const std::string& name) {
  for (const PointRecorder::Stop& stop : recorder_.stops(name))
    recorder_.reached(name, stop, Version{0, Version::State::unknown});
}

void UploadQueue::cut_made(const std::string& name) {
  if (is_left_out(name)) leave_out(name);  // its next attempt can be minutes away
  MutexLock lock(mutex_);
  Entry& entry = entries_[name];
  const MonotonicTime since = std::exchange(entry.uncut_since, std::nullopt).value_or(monotonic_now());
  if (!entry.waiting_since) entry.waiting_since = since;
  if (entry.begun == entry.ended) scheduler_.schedule(name, std::max(monotonic_now(), entry.not_before));
}

void UploadQueue::hurry_until_deleted(const std::string& name) {
  MutexLock lock(mutex_);
  Entry& entry = entries_[name];
  entry.is_hurried = true;
  entry.not_before = {};
  scheduler_.schedule(name, monotonic_now());
}

std::uint64_t UploadQueue::request(const std::string& name, const UploadRequest& request) {
  MutexLock lock(mutex_);
  Entry& entry = entries_[name];
  add_request(entry.request, request);
  entry.is_requested = true;
  scheduler_.schedule(name, monotonic_now());
  return entry.begun + 1;
}

Result<std::optional<DatabasePoint>> UploadQueue::await(const std::string& name, std::uint64_t ticket,
                                                        const std::function<bool()>& cancelled) {
  MutexLock lock(mutex_);
  const Entry& entry = entries_[name];
  while (entry.ended < ticket) {
    if (cancelled()) return make_error(Errc::cancelled, "the upload has not finished");
    ended_.wait_until(mutex_, deadline_in(kCancelPoll));
  }
  return entry.outcome;
}

/// Passes on the parts of `request` that the first upload needs, and clears those.
Result<void> UploadQueue::upload_cuts(const std::string& name, UploadRequest& request) {
  for (const PointRecorder::Stop& stop : recorder_.stops(name)) {
    const std::uint32_t mark = recorder_.is_only_change(name, stop) ? hooks_.next_mark(name) : 0;
    const UploadRequest part{false,     request.check, request.snapshot, request.take_over,
                             stop.txid, mark,          stop.time_ms};
    TRY(upload(name, part, {}, stop.attributes));
    request.check = request.snapshot = false;
    Entry& entry = entry_of(name);
    MutexLock lock(entry.upload_mutex);
    const bool is_at_stop = entry.uploader && entry.uploader->uploaded() == stop.txid;
    const std::optional<DatabasePoint> head = is_at_stop ? entry.uploader->head() : std::nullopt;
    // The point that this completes can be stored at once, and describes its versions by the heads.
    if (const MutexLock state(mutex_); head) entry.head = head;
    const bool is_marked = mark != 0 && head && head->origin && head->origin->mark == mark;
    recorder_.reached(name, stop, is_at_stop ? std::optional(version_of(head)) : std::nullopt,
                      is_marked ? mark : 0, head ? head->timestamp_ms : 0);
  }
  return {};
}

void UploadQueue::run(const std::string& name) {
  const MonotonicTime began = monotonic_now();
  Entry* entry = nullptr;
  UploadRequest request;
  bool is_awaited = context_.is_awaited(name);
  bool uploads_all = false;
  unsigned own_failures = 0;
  {
    MutexLock lock(mutex_);
    entry = &entries_[name];
    ++entry->begun;
    request = std::exchange(entry->request, {});
    own_failures = entry->own_failures;
    uploads_all =
        std::exchange(entry->is_requested, false) || is_awaited || entry->is_hurried || entry->failures != 0;
    if (!entry->uploading_since) entry->uploading_since = entry->waiting_since;
    entry->waiting_since.reset();
    if (uploads_all && !entry->uploading_since) entry->uploading_since = entry->uncut_since;
    if (uploads_all) entry->uncut_since.reset();
  }
  Result<void> done = upload_cuts(name, request);
  if (done.has_value() && uploads_all) done = upload(name, request, {});
  board_.report(StatusBoard::Work::upload, name, done);
  // A store that refuses the key refuses everything. The points then wait, so that each has all databases.
  const bool is_own_failure = done.has_error() && !is_outage(done.error()) && !lacks_space(done) &&
                              (is_refusal(done.error()) || hooks_.takes_writes());
  own_failures = is_own_failure ? own_failures + 1 : 0;
  if (own_failures >= kFailuresOfOneDatabase) leave_out(name);
  std::optional<DatabasePoint> head;
  bool was_active = false;
  bool is_behind = false;
  if (const auto database = local_.find(name); done.has_value() && database != nullptr) {
    MutexLock lock(entry->upload_mutex);
    was_active = std::exchange(entry->was_active, false);
    if (entry->uploader) head = entry->uploader->head();
    is_behind = is_awaited && entry->uploader && entry->uploader->uploaded() < database->log().sendable();
  }
  {
    MutexLock lock(mutex_);
    ++entry->ended;
    entry->own_failures = own_failures;
    is_awaited = is_awaited || entry->is_hurried;
    if (head && head->is_deletion()) entry->is_hurried = false;
    if (done.has_value()) {
      entry->outcome = entry->head = head;
      entry->has_succeeded = true;
      entry->failures = 0;
      entry->uploading_since.reset();
      entry->not_before = began + std::chrono::milliseconds(1);
      if (is_behind && !entry->waiting_since) entry->waiting_since = began;
    } else {
      entry->outcome = done.error();
      add_request(entry->request, {.snapshot = request.snapshot});  // the caller of the others gets the error
      const unsigned failures = entry->failures++;
      entry->not_before =
          monotonic_now() + retry_delay(done.error(), is_awaited && is_outage(done.error()) ? 0 : failures);
    }
    if (done.has_error() || entry->waiting_since) scheduler_.schedule(name, entry->not_before);
    ended_.notify_all();
  }
  if (done.has_error() && !is_outage(done.error())) hooks_.failed(name);
  if (was_active || lacks_space(done)) hooks_.maintain(name);
  if (head && !recorder_.has(name, version_of(head))) hooks_.needs_cut(name);
}

std::optional<DatabasePoint> UploadQueue::head(const std::string& name) const {
  MutexLock lock(mutex_);
  const auto entry = entries_.find(name);
  return entry != entries_.end() ? entry->second.head : std::nullopt;
}

Heads UploadQueue::heads() const {
  Heads all;
  MutexLock lock(mutex_);
  for (const auto& [name, entry] : entries_)
    if (entry.head) all.emplace(name, *entry.head);
  return all;
}

UploadQueue::Entry& UploadQueue::entry_of(const std::string& name) {
  MutexLock lock(mutex_);
  return entries_[name];
}

Result<void> UploadQueue::upload(const std::string& name, UploadRequest request,
                                 std::set<std::string> sources, std::optional<Attributes> attributes) {
  const auto database = local_.find(name);
  if (database == nullptr || context_.policy.excluded.matches(name))
    return {};  // a rename can have an excluded target
  const Result<void> prepared = hooks_.prepare();
  if (!lacks_space(prepared)) TRY(prepared);
  Entry& entry = entry_of(name);
  sources.insert(name);
  for (;;) {
    storage::Rename rename;
    {
      MutexLock lock(entry.upload_mutex);
      if (!entry.uploader)
        entry.uploader = std::make_unique<Uploader>(context_, Archive(remote_, name), database);
      Uploader& uploader = *entry.uploader;
      if (prepared.has_error()) {  // only the owner of a backup may free its space; see allows_maintenance()
        TRY(uploader.compare());
        return prepared;
      }
      const auto before = uploader.head();
      TRY_ASSIGN(const bool active,
                 uploader.upload(attributes ? *attributes : attributes_of(*database, uploader), request));
      entry.was_active = entry.was_active || active;
      const auto after = uploader.head();
      if (after && (!before || before->txid != after->txid)) board_.set_uploaded();
      if (!uploader.held_by()) return {};
      rename = *uploader.held_by();
    }
    request.check = request.snapshot = false;  // the uploader has noted them
    TRY_ASSIGN(const std::int64_t time_ms, upload_target(rename, sources));
    MutexLock lock(entry.upload_mutex);
    entry.uploader->release(rename, time_ms);
  }
}

// Any restore point that includes the rename suffices, because it has waited for the target's own renames.
Result<std::int64_t> UploadQueue::upload_target(const storage::Rename& rename,
                                                const std::set<std::string>& sources) {
  if (const auto time_ms = time_of_target(rename)) return *time_ms;
  for (std::optional<storage::Rename> uploaded;;) {
    const auto [last, replaced_ms] = context_.renames.trace(rename);
    if (const auto time_ms = time_of_target(last)) return *time_ms;
    if (replaced_ms) return *replaced_ms;
    // The database is back under its name, or databases have exchanged their names and one must go first.
    if (sources.contains(last.to)) return context_.clock.wall_ms();
    const auto target = local_.find(last.to);
    // The upload needed no restore point: the database has been deleted, or the backup had its content.
    if (target == nullptr || uploaded == last)
      return target != nullptr ? target->timestamp_ms() : context_.clock.wall_ms();
    Result<void> done = context_.collector_of(*target).await_commit(last.first.pos.txid);
    if (done.has_value()) done = upload(last.to, {.until = last.first.pos.txid}, sources);
    if (done.has_error())
      return with_context(fmt::format("it was renamed to {}, which must be uploaded first", last.to),
                          done.error());
    cut_made(last.to);  // its own job reports the outcome and schedules the maintenance
    if (const auto time_ms = time_of_target(last)) return *time_ms;
    uploaded = last;
  }
}

std::optional<std::int64_t> UploadQueue::time_of_target(const storage::Rename& rename) {
  Entry& entry = entry_of(rename.to);
  MutexLock lock(entry.upload_mutex);
  if (!entry.uploader || !entry.uploader->has_reached(rename)) return std::nullopt;
  return entry.uploader->head()->timestamp_ms;
}

/// The manifest lacks a database that has just been deleted, whose last commits may still be uploaded.
Attributes UploadQueue::attributes_of(const storage::Database& database, const Uploader& uploader) const {
  if (const auto current = current_attributes(local_, database)) return *current;
  const auto head = uploader.head();
  // The uploader may not have read its head yet. Without an identity, it uses the head's attributes.
  return head && head->origin ? head->origin->attributes : Attributes{0, 0, 0600, DatabaseId()};
}

Duration UploadQueue::lag() const {
  const MonotonicTime now = monotonic_now();
  MonotonicTime oldest = now;
  MutexLock lock(mutex_);
  for (const auto& [name, entry] : entries_)
    oldest = std::min({oldest, entry.waiting_since.value_or(now), entry.uploading_since.value_or(now),
                       entry.uncut_since.value_or(now)});
  return now - oldest;
}

bool UploadQueue::has_uploaded(const std::vector<std::string>& names) const {
  MutexLock lock(mutex_);
  return std::ranges::all_of(names, [this](const std::string& name) NO_THREAD_SAFETY_ANALYSIS {
    const auto found = entries_.find(name);
    return found != entries_.end() && found->second.has_succeeded;
  });
}

bool UploadQueue::owns_backup() const {
  MutexLock lock(mutex_);
  return std::ranges::all_of(entries_, [](const auto& entry) {
    const auto& outcome = entry.second.outcome;
    return outcome.has_value() || (entry.second.ended != 0 && !is_refusal(outcome.error()) &&
                                   outcome.error().code != Errc::unavailable);
  });
}

bool UploadQueue::allows_maintenance(const std::string& name) const {
  MutexLock lock(mutex_);
  const auto entry = entries_.find(name);
  return entry != entries_.end() && (entry->second.outcome.has_value() || lacks_space(entry->second.outcome));
}

bool UploadQueue::has_succeeded(const std::string& name) const {
  MutexLock lock(mutex_);
  const auto entry = entries_.find(name);
  return entry != entries_.end() && entry->second.outcome.has_value();
}

}  // namespace sluice::backup
