#include "backup/term/file_backup.h"

#include <algorithm>

#include "backup/term/point_maker.h"
#include "backup/term/term_heartbeat.h"
#include "backup/term/write_access.h"

namespace sluice::backup {

FileBackup::FileBackup(const TermParts& parts)
    : p_(parts),
      tree_(p_.context, p_.local, p_.remote, p_.points.recorder()),
      maintainer_(p_.remote, p_.policy, p_.local.clock(), p_.lineage.cluster,
                  [this] { return p_.points.needs_of("", 0); }) {}

void FileBackup::changed() {
  tree_.changed();
  p_.points.manifest_changed();
  if (p_.waiters != nullptr) p_.schedule(Chore::save_tree, Duration::zero());
}

bool FileBackup::reserve() {
  const MutexLock lock(mutex_);
  return std::exchange(is_idle_, false);
}

Duration FileBackup::tree_delay() const {
  constexpr std::int64_t kAwaitedRetryMs = 100;
  return std::chrono::milliseconds(p_.waiters != nullptr ? kAwaitedRetryMs : p_.policy.upload_interval_ms);
}

void FileBackup::note_entry(const std::string& path, storage::EntryType type) {
  const bool is_database = type == storage::EntryType::database;
  if (is_database) p_.points.changed(path);
  if (p_.waiters == nullptr || p_.policy.excluded.matches(path)) return;
  if (is_database && p_.waiters->awaits(path)) attribute_tickets_[path] = p_.uploads.request(path, {});
  if (type == storage::EntryType::absent && p_.local.find(path) != nullptr)
    p_.uploads.hurry_until_deleted(path);  // it may be renamed
}

// The owner and the mode of a database are in its restore points, and not in the tree. A database that has a
// lasting error of its own fails its commits, and does not hold back the files. A store's refusal does.
Result<void> FileBackup::await_attributes() {
  std::map<std::string, std::uint64_t> tickets;
  {
    MutexLock lock(mutex_);
    tickets = attribute_tickets_;
  }
  for (const auto& [name, ticket] : tickets) {
    const auto done = p_.uploads.await(name, ticket, [this] { return p_.cancelled.load(); });
    constexpr std::array kLasting{Errc::corrupt, Errc::exists, Errc::too_large, Errc::unsupported};
    if (done.has_error() && !std::ranges::contains(kLasting, done.error().code)) return done.error();
    MutexLock lock(mutex_);
    if (const auto found = attribute_tickets_.find(name);
        found != attribute_tickets_.end() && found->second == ticket)
      attribute_tickets_.erase(found);
  }
  return {};
}

FileBackup::Cursor FileBackup::note_entries() {
  MutexLock lock(mutex_);
  if (noted_end_ == 0) {  // this saves a copy of every entry
    noted_end_ = p_.local.manifest().end();
    for (const std::string& name : p_.names_of("")) note_entry(name, p_.local.manifest().find(name).type);
  }
  if (const auto update = p_.local.manifest().read(noted_end_))
    for (const auto& [path, entry] : update->entries) note_entry(path, entry.type);
  return noted_end_;
}

Result<void> FileBackup::save_tree(const UploadRequest& request, Outcomes* outcomes) {
  const Cursor end = note_entries();
  // With waiters, most uploads of files come between two cuts.
  const bool makes_cut = outcomes != nullptr || p_.waiters == nullptr || p_.points.is_cut_due();
  const auto read_in_cut = [this](FunctionRef<Cursor()> read) {
    const auto read_and_note = [&] {
      const Cursor read_end = read();
      const MutexLock lock(mutex_);
      return read_end_ = read_end;
    };
    p_.points.cut(read_and_note);
  };
  if (makes_cut) p_.points.capture_recent_commits();
  // A node whose databases are refused must not replace the tree of the node that owns them.
  bool may_adopt = p_.uploads.owns_backup();
  {
    const MutexLock lock(mutex_);
    may_adopt = may_adopt || is_awaited_;
    is_idle_ = false;
  }
  const auto head =
      tree_.upload(request, may_adopt ? TreeUploader::Adoption::allowed : TreeUploader::Adoption::deferred,
                   makes_cut ? TreeUploader::AroundRead(read_in_cut) : nullptr);
  note_outcome(head.has_value() ? Result<void>() : head.error());
  const bool has_files = p_.local.manifest().file_count() != 0;
  if (head.has_error() && head.error().code == Errc::busy) {
    p_.schedule(Chore::save_tree, tree_delay());
    return outcomes != nullptr && has_files ? head.error() : Result<void>();
  }
  if (head.has_error() && head.error().code == Errc::no_space) schedule_tree_expiry();
  if (head.has_error()) retry_after(head.error());  // whoever has called, its cut waits for an upload
  TRY(head);
  files_uploaded();
  if (p_.waiters != nullptr) {
    TRY(await_attributes());
    TRY(p_.points.history().announce_what_counts());
    p_.waiters->uploaded_manifest(std::min(end, tree_.uploaded_end()));
  }
  if (outcomes != nullptr && has_files)
    outcomes->emplace("", DatabasePoint{Txid(head->sequence), head->time_ms, 0, 0, std::nullopt});
  if (has_files) p_.board.set_uploaded();
  return tree_.skipped();
}

void FileBackup::save_changes() {
  Result<void> done = p_.access.prepare();
  if (done.has_error()) note_outcome(done);
  if (done.has_value()) done = save_tree({}, nullptr);
  p_.board.report(StatusBoard::Work::upload, "", done);
  if (done.has_error()) retry_after(done.error());
}

void FileBackup::retry_after(const Error& error) const {
  const Duration pause = error.code == Errc::io ? Duration(kRepairPause) : Duration(kChoreRetry);
  p_.schedule(Chore::save_tree, p_.waiters != nullptr && is_outage(error) ? retry_delay(error, 0) : pause);
}

void FileBackup::note_outcome(const Result<void>& outcome) {
  MutexLock lock(mutex_);
  outcome_ = outcome;
  is_idle_ = outcome.has_value();
  if (outcome.has_error()) ++failures_;
  saved_.notify_all();
}

// A commit that waits for the backup always waits for its files too.
Result<void> FileBackup::await_files_of(const std::string& name, Txid txid) {
  TRY(p_.points.history().announce_what_counts());
  const Cursor end =
      std::min(p_.local.manifest().files_end(), p_.points.recorder().manifest_end_at(name, txid));
  if (tree_.uploaded_end() >= end) return {};
  if (p_.context.is_awaited(name)) {
    TRY(tree_.upload({}, TreeUploader::Adoption::allowed));
    files_uploaded();
    return {};
  }
  {
    const MutexLock lock(mutex_);
    is_awaited_ = true;
  }
  for (;;) {
    const Result<void> done = await_files(end, Patience::for_small_upload, [] { return false; });
    if (done.has_value() || done.error().code != Errc::busy) return done;
  }
}

Result<void> FileBackup::await_files(Cursor end, Patience patience, const Cancelled& cancelled) {
  constexpr auto kSmallUpload = std::chrono::seconds(2);
  constexpr auto kPoll = std::chrono::milliseconds(100);
  const auto is_overdue = [&] {
    const auto progress = patience == Patience::for_small_upload ? tree_.progress() : std::nullopt;
    return progress && monotonic_now() - progress->began > kSmallUpload;
  };
  MutexLock lock(mutex_);
  const std::uint64_t failures = failures_;
  while (tree_.uploaded_end() < end && !is_overdue()) {
    if (p_.cancelled || cancelled()) return make_error(Errc::cancelled, "the upload has not finished");
    if (failures_ != failures && outcome_.has_error()) return outcome_;
    if (read_end_ < end || outcome_.has_error()) p_.schedule(Chore::save_tree, Duration::zero());
    saved_.wait_until(mutex_, deadline_in(kPoll));
  }
  return {};
}

void FileBackup::files_uploaded() {
  p_.heartbeat.note_end("", end_of_files());
  schedule_tree_expiry();
  const MutexLock lock(mutex_);
  if (tree_.uploaded_identity() >= compacted_identity_ + TreeMaintainer::kPointsPerMerge)
    p_.schedule(Chore::compact_tree, Duration::zero());
}

Result<void> FileBackup::compact_tree() {
  const std::uint64_t identity = tree_.uploaded_identity();
  {
    const MutexLock lock(mutex_);
    compacted_identity_ = identity;
  }
  const Result<void> compacted = identity != 0 ? maintainer_.compact(identity >> 32) : Result<void>();
  if (compacted.has_value() || compacted.error().code != Errc::corrupt) return compacted;
  p_.board.report_damage("", compacted.error());
  return save_tree({.check = true}, nullptr);
}

void FileBackup::schedule_tree_expiry() {
  if (const MutexLock lock(mutex_); !has_expired_)
    return p_.schedule(Chore::expire_tree, p_.short_delay());  // as for the databases
  p_.schedule(Chore::expire_tree, std::chrono::milliseconds(std::min(p_.policy.snapshot_interval_ms / 4 + 1,
                                                                     p_.points.progress_interval_ms())));
}

Result<void> FileBackup::expire_tree() {
  TRY(p_.access.check_may_write());
  TRY_ASSIGN(const bool has_more, maintainer_.expire());
  if (has_more)
    p_.schedule(Chore::compact_tree, Duration::zero());  // a snapshot can be due because of its age
  if (const MutexLock lock(mutex_); !tree_.has_foreign_head()) has_expired_ = true;
  if (has_more) schedule_tree_expiry();
  return {};
}

// A recovery goes on without a damaged tree that has only directories and links, so such a tree is not
// listed.
std::optional<std::uint64_t> FileBackup::end_of_files() const {
  const std::uint64_t identity = tree_.uploaded_identity();
  return identity != 0 && p_.local.manifest().file_count() != 0 ? std::optional(identity) : std::nullopt;
}

void FileBackup::add_to(BackupStatus& status) const {
  if (const std::int64_t since_ms = tree_.waiting_since_ms();
      since_ms != 0 && p_.local.manifest().file_count() != 0)
    status.lag_ms = std::max(status.lag_ms, p_.local.clock().wall_ms() - since_ms);
  if (const auto progress = tree_.progress()) {
    // The store's client holds the last parts of a pack in memory while it sends them.
    constexpr std::uint64_t kUnsentBytes = 32u << 20;
    status.bytes_left = std::min(progress->bytes, progress->bytes_left + kUnsentBytes);
    const auto elapsed_ms =
        std::chrono::duration_cast<std::chrono::milliseconds>(monotonic_now() - progress->began).count();
    if (const std::uint64_t sent = progress->bytes - status.bytes_left; sent != 0)
      status.time_left_ms =
          static_cast<std::int64_t>(static_cast<double>(elapsed_ms) * static_cast<double>(status.bytes_left) /
                                    static_cast<double>(sent));
  }
}

}  // namespace sluice::backup
