#include "backup/upload_queue.h"

#include <algorithm>

#include "storage/manifest/manifest.h"

namespace sluice::backup {
namespace {

constexpr std::size_t kUploadThreads = 8;
constexpr auto kCancelPoll = std::chrono::milliseconds(100);

bool is_refusal(const Error& error) {
  return error.code == Errc::position || error.code == Errc::stale_epoch;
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
                         StatusBoard& board, Hooks hooks)
    : local_(local),
      remote_(remote),
      context_(context),
      board_(board),
      hooks_(std::move(hooks)),
      scheduler_("backup-upload", kUploadThreads, [this](const std::string& name) { run(name); }) {}

void UploadQueue::changed(const std::string& name) {
  MutexLock lock(mutex_);
  Entry& entry = entries_[name];
  if (entry.waiting_since) return;
  entry.waiting_since = monotonic_now();
  if (entry.begun == entry.ended) scheduler_.schedule(name, std::max(*entry.waiting_since, entry.not_before));
}

std::uint64_t UploadQueue::request(const std::string& name, const UploadRequest& request) {
  MutexLock lock(mutex_);
  Entry& entry = entries_[name];
  add_request(entry.request, request);
  scheduler_.schedule(name, monotonic_now());
  return entry.begun + 1;
}

Result<std::optional<RestorePoint>> UploadQueue::await(const std::string& name, std::uint64_t ticket,
                                                       const std::function<bool()>& cancelled) {
  MutexLock lock(mutex_);
  const Entry& entry = entries_[name];
  while (entry.ended < ticket) {
    if (cancelled()) return make_error(Errc::cancelled, "the upload has not finished");
    ended_.wait_until(mutex_, deadline_in(kCancelPoll));
  }
  return entry.outcome;
}

void UploadQueue::run(const std::string& name) {
  const MonotonicTime began = monotonic_now();
  Entry* entry = nullptr;
  UploadRequest request;
  {
    MutexLock lock(mutex_);
    entry = &entries_[name];
    ++entry->begun;
    request = std::exchange(entry->request, {});
    if (!entry->uploading_since) entry->uploading_since = entry->waiting_since;
    entry->waiting_since.reset();
  }
  const Result<bool> done = upload(name, *entry, request);
  board_.report(StatusBoard::Work::upload, name, done.has_value() ? Result<void>() : done.error());
  // A commit that waits for its quorum is confirmed without a notification.
  const auto database = local_.find(name);
  const bool is_behind = done.has_value() && entry->uploader && database != nullptr &&
                         entry->uploader->uploaded() < database->log().sendable();
  {
    MutexLock lock(mutex_);
    ++entry->ended;
    if (done.has_value()) {
      entry->outcome = entry->uploader ? entry->uploader->head() : std::nullopt;
      entry->failures = 0;
      entry->uploading_since.reset();
      if (*done || is_behind)
        entry->not_before = began + std::chrono::milliseconds(context_.policy.upload_interval_ms);
      if (is_behind && !entry->waiting_since) entry->waiting_since = began;
    } else {
      entry->outcome = done.error();
      add_request(entry->request, {.snapshot = request.snapshot});  // the caller of the others gets the error
      entry->not_before = monotonic_now() + retry_delay(done.error(), entry->failures++);
    }
    if (done.has_error() || entry->waiting_since) scheduler_.schedule(name, entry->not_before);
    ended_.notify_all();
  }
  if (done.has_value() && *done) hooks_.uploaded(name);
}

Result<bool> UploadQueue::upload(const std::string& name, Entry& entry, const UploadRequest& request) {
  const auto database = local_.find(name);
  if (database == nullptr) return false;
  if (!entry.uploader)
    entry.uploader = std::make_unique<Uploader>(context_, Archive(remote_, name), database);
  TRY(hooks_.prepare());
  const auto before = entry.uploader->head();
  TRY_ASSIGN(const bool active, entry.uploader->upload(attributes_of(*database, *entry.uploader), request));
  const auto after = entry.uploader->head();
  if (after && (!before || before->txid != after->txid)) board_.set_uploaded();
  return active;
}

/// The manifest lacks a database that has just been deleted, whose last commits may still be uploaded.
Attributes UploadQueue::attributes_of(const storage::Database& database, const Uploader& uploader) const {
  const DatabaseId identity = database.identity();
  const storage::ManifestEntry entry = local_.manifest().find(database.name());
  if (entry.type == storage::EntryType::database && identity == database.identity())
    return {entry.uid, entry.gid, entry.mode, identity};
  const auto head = uploader.head();
  const storage::ManifestEntry root = local_.manifest().find("");
  return head && head->origin ? head->origin->attributes : Attributes{root.uid, root.gid, 0600, identity};
}

Duration UploadQueue::lag() const {
  const MonotonicTime now = monotonic_now();
  MonotonicTime oldest = now;
  MutexLock lock(mutex_);
  for (const auto& [name, entry] : entries_)
    oldest = std::min({oldest, entry.waiting_since.value_or(now), entry.uploading_since.value_or(now)});
  return now - oldest;
}

bool UploadQueue::owns_backup() const {
  MutexLock lock(mutex_);
  return std::ranges::all_of(entries_, [](const auto& entry) {
    const auto& outcome = entry.second.outcome;
    return outcome.has_value() || (entry.second.ended != 0 && !is_refusal(outcome.error()) &&
                                   outcome.error().code != Errc::unavailable);
  });
}

bool UploadQueue::has_succeeded(const std::string& name) const {
  MutexLock lock(mutex_);
  const auto entry = entries_.find(name);
  return entry != entries_.end() && entry->second.outcome.has_value();
}

}  // namespace sluice::backup
