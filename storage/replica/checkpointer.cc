#include "storage/replica/checkpointer.h"

#include <algorithm>
#include <array>

#include "base/log.h"
#include "base/os.h"
#include "storage/backing_guard.h"
#include "storage/sqlite/database_header.h"

namespace sluice::storage {
namespace {

constexpr auto kPinReportInterval = std::chrono::seconds(60);
constexpr std::uint32_t kFullCheckpointFactor = 4;
/// One attempt to get EXCLUSIVE for a private WAL. New readers wait that long.
constexpr int kBackfillAttemptMs = 25;
constexpr auto kBlockedReportDelay = std::chrono::seconds(5);

}  // namespace

Result<BackfillResult> Checkpointer::run(Record record) {
  MutexLock lock(mutex_);
  return run_locked(record);
}

bool Checkpointer::try_run(Record record) {
  const auto result = run(record);
  if (result.has_error()) LOG_WARN("{}: checkpoint: {}", name_, result.error().to_string());
  return result.has_value() && result->complete;
}

void Checkpointer::run_in_background() {
  if (posted_.exchange(true)) return;
  const bool posted = executor_([this] {
    posted_ = false;
    try_run(Record::if_due);
  });
  if (!posted) posted_ = false;
}

Result<BackfillResult> Checkpointer::run_locked(Record record) {
  BackfillResult nothing;
  nothing.complete = true;
  if (!files_.accepts_appends() || health_.failed()) {
    has_failed_ = health_.failed();
    return nothing;
  }
  Result<BackfillResult> attempt = files_.has_private_wal() ? backfill_private_wal() : backfill_frames();
  has_failed_ = attempt.has_error();
  TRY_ASSIGN(const BackfillResult result, attempt);
  // In this order, so that a concurrent after_append() either comes later or is counted.
  if (result.complete) has_backlog_ = false;
  if (!value_or(backlog(), {}, "it may have a backlog").complete) has_backlog_ = true;
  const auto mark = files_.writer().reached(result.backfilled);
  if (mark && files_.has_private_wal() && mark->pos != health_.applied()) {
    health_.set_applied(mark->pos);
    context_.options.listener->on_progress(name_);
  }
  if (mark && (record == Record::now || recording_due(*mark))) TRY(record_backfilled(*mark));
  report_pinned(result);
  return result;
}

Result<BackfillResult> Checkpointer::backfill_frames() {
  const auto logged = [this](Pgno pgno) {
    MutexLock lock(database_.commit_mutex());
    return database_.checksums().get(pgno);
  };
  return backfill(
      files_.live(), files_.index(), files_.writer(), buffers_, [this] { return database_.sync(); }, logged);
}

Result<BackfillResult> Checkpointer::backlog() const {
  const std::uint32_t frames = files_.writer().view().header.mx_frame;
  TRY_ASSIGN(const sqlite::CheckpointInfo info, files_.index().checkpoint_info());
  return BackfillResult{info.backfilled, frames, info.backfilled >= frames};
}

Result<BackfillResult> Checkpointer::backfill_private_wal() {
  TRY_ASSIGN(const BackfillResult before, backlog());
  if (before.complete) return before;
  // The slow step and the one that a full disk fails come before the lock.
  LiveFiles& files = files_.live();
  TRY(database_.sync());
  const WalWriter::View view = files_.writer().view();
  const std::uint64_t needed = std::uint64_t{view.header.page_count} * view.page_size;
  TRY_ASSIGN(const std::uint64_t size, file_size(files.database(), name_));
  if (size < needed) {
    const BackingGuard::OwnWrite own(files.access().guard(), files.database());
    TRY(allocate(files.database(), size, needed - size, name_));
  }

  const Result<void> locked = readers_excluded_ ? Result<void>() : files.lock_exclusive(kBackfillAttemptMs);
  if (locked.has_error() && locked.error().code == Errc::busy) {
    context_.blocked(name_);
    return before;
  }
  TRY(locked);
  BackfillResult result;
  const Result<void> written =
      context_.access.advance_change_counter(name_, [&]() NO_THREAD_SAFETY_ANALYSIS -> Result<void> {
        TRY_ASSIGN(result, backfill_frames());
        return {};
      });
  is_half_written_ = written.has_error();
  // After an error the lock stays, so that a hot restart keeps the readers out too.
  TRY(written);
  if (!readers_excluded_) TRY(files.downgrade());
  return result;
}

Result<void> Checkpointer::append_for_client(FunctionRef<Result<void>()> append) {
  {
    MutexLock lock(mutex_);
    readers_excluded_ = true;
  }
  Result<void> appended = append();
  MutexLock lock(mutex_);
  const auto result = run_locked(Record::if_due);
  readers_excluded_ = false;
  if (result.has_error()) LOG_WARN("{}: checkpoint: {}", name_, result.error().to_string());
  return appended;
}

// The client that has just set WAL mode keeps SHARED, but it reads no further page without the WAL.
bool Checkpointer::may_have_rollback_readers() const {
  std::array<std::byte, sqlite::kDatabaseHeaderSize> head{};
  if (read_full(files_.live().database(), 0, head, name_).has_error()) return true;
  const auto header = sqlite::parse_database_header(head);
  return header.has_error() || !header->is_wal() ||
         !value_or(backlog(), {}, "it may have a backlog").complete;
}

Result<std::unique_ptr<LiveFiles>> Checkpointer::release_for_switch(int wait_ms,
                                                                    FunctionRef<Result<void>()> prepare) {
  MutexLock lock(mutex_);
  TRY(may_have_rollback_readers() || !files_.has_private_wal() ? files_.live().lock_exclusive(wait_ms)
                                                               : files_.live().lock_shared(wait_ms));
  readers_excluded_ = true;
  const auto result = run_locked(Record::if_due);
  readers_excluded_ = false;
  Result<void> ready = result.has_error() ? Result<void>(result.error()) : Result<void>();
  if (ready.has_value() && (!result->complete || retained_))
    ready = make_error(Errc::busy, name_ + ": a reader still needs its WAL");
  if (ready.has_value()) ready = prepare();
  if (ready.has_error()) {
    if (!is_half_written_) TRY(files_.live().downgrade());
    return ready.error();
  }
  std::unique_ptr<LiveFiles> files = files_.release(ReplicaFiles::State::closed);
  files->close_wal();
  reset_thresholds();
  return files;
}

Result<void> Checkpointer::shrink_wal() {
  const std::uint64_t usual_size =
      sqlite::frame_offset(database_.page_size(), 2 * context_.options.checkpoint_frames);
  TRY_ASSIGN(const std::uint64_t size, file_size(files_.live().wal(), files_.live().wal_name()));
  if (size <= usual_size) return {};
  TRY(files_.begin_append(false));
  Result<void> shrunk = restart_wal_if_due();
  // After a restart, readers use only the database file.
  if (shrunk.has_value() && files_.writer().view().header.mx_frame == 0)
    shrunk = files_.live().resize_wal(sqlite::kWalHeaderSize);
  files_.writer().cancel();
  return shrunk;
}

bool Checkpointer::recording_due(const AppliedMark& mark) {
  if (retained_ || (pending_snapshot_ && mark.pos.txid >= pending_snapshot_->end().pos.txid)) return true;
  const std::uint64_t bytes = database_.log().size_bytes();
  return bytes < log_bytes_recorded_ ||
         bytes - log_bytes_recorded_ >= context_.store.options().database.checkpoint_bytes;
}

// The database file has everything up to `mark`, so recovery may start there.
Result<void> Checkpointer::record_backfilled(const AppliedMark& mark) {
  PageChecksums* checksums = nullptr;
  {
    MutexLock lock(database_.commit_mutex());
    checksums = &database_.checksums();
  }
  const ChecksumsState state{mark.pos, files_.writer().view().page_size, mark.page_count};
  const bool installed = pending_snapshot_ && mark.pos.txid >= pending_snapshot_->end().pos.txid;
  if (checksums->state() == state && !installed && !retained_) return {};
  TRY(database_.sync());
  if (const auto synced = sync_data(files_.live().database(), name_); synced.has_error()) {
    // The kernel has dropped the pages that it could not write, although the wal-index counts them as
    // backfilled.
    health_.fail_sync(synced.error());
    return synced;
  }
  // Remove the install marker first; recovery then starts from the checkpoint, which is at the snapshot. In
  // the opposite order, retention could cut the log after the snapshot and leave a marker that recovery
  // cannot use.
  if (installed) {
    TRY(pending_snapshot_->remove());
    pending_snapshot_.reset();
  }
  {
    MutexLock lock(database_.commit_mutex());
    database_.mark();
  }
  // The commit lock is not needed: single checksums may change concurrently, and resetting all of them (new
  // page size, snapshot) requires the checkpoint mutex.
  TRY(checksums->checkpoint(state));
  if (retained_) TRY(context_.store.markers().remove(Marker::retained_wal, name_));
  retained_ = false;
  log_bytes_recorded_ = database_.log().size_bytes();
  return database_.maintain(context_.store.options().retention, Database::Checkpoint::none);
}

Result<void> Checkpointer::record_position() {
  MutexLock checkpoint_lock(mutex_);
  MutexLock lock(database_.commit_mutex());
  TRY(database_.checksums().checkpoint({database_.pos(), database_.page_size(), database_.page_count()}));
  log_bytes_recorded_ = database_.log().size_bytes();
  return {};
}

void Checkpointer::report_pinned(const BackfillResult& result) {
  const MonotonicTime now = context_.store.clock().now();
  const bool is_blocked = files_.has_private_wal() && !result.complete;
  if (!is_blocked || blocked_since_ == MonotonicTime{}) blocked_since_ = is_blocked ? now : MonotonicTime{};
  const bool is_pinned = is_blocked ? now - blocked_since_ >= kBlockedReportDelay
                                    : !result.complete && result.mx_frame >= context_.options.max_wal_frames;
  if (!is_pinned) {
    if (pin_reported_ != MonotonicTime{}) database_.set_warning({});
    pin_reported_ = {};
    return;
  }
  if (pin_reported_ != MonotonicTime{} && now - pin_reported_ < kPinReportInterval) return;
  pin_reported_ = now;
  if (is_blocked) {
    constexpr const char* kBlocked =
        "a long transaction keeps this node's clients from seeing newer commits; end it, or use WAL mode";
    LOG_WARN("{}: {}", name_, kBlocked);
    database_.set_warning(kBlocked);
    return;
  }
  const std::string readers = files_.live().readers();
  LOG_WARN("{}: the WAL has {} frames and cannot start over: a long read transaction of process {} needs it",
           name_, result.mx_frame, readers.empty() ? "unknown" : readers);
  database_.set_warning(
      fmt::format("its WAL cannot start over: a long read transaction of process {} needs it",
                  readers.empty() ? "unknown" : readers));
}

void Checkpointer::after_append() {
  has_backlog_ = true;
  if (files_.has_private_wal() && !value_or(backlog(), BackfillResult{}, "it may have a backlog").complete) {
    context_.options.listener->on_progress(name_);  // the acknowledgement does not wait for readers
    run_in_background();
  } else {
    health_.set_applied(database_.pos());
  }
  const std::uint32_t frames = files_.writer().view().header.mx_frame;
  if (frames < background_at_) return;
  const ReplicaOptions& options = context_.options;
  background_at_ = frames + options.checkpoint_frames;
  const auto info = files_.index().checkpoint_info();
  const std::uint32_t rest = frames - std::min(frames, info.has_value() ? info->backfilled : 0);
  const bool short_rest = rest <= kFullCheckpointFactor * options.checkpoint_frames;
  if (frames < foreground_at_ || (!short_rest && frames < options.max_wal_frames)) {
    run_in_background();
    return;
  }
  foreground_at_ = frames + kFullCheckpointFactor * options.checkpoint_frames;
  try_run(Record::if_due);
}

Result<void> Checkpointer::restart_wal_if_due() {
  WalWriter& writer = files_.writer();
  TRY_ASSIGN(const bool due, writer.restart_due());
  // If a backfill is running, the WAL is not ready for a restart.
  if (!due || !mutex_.try_lock()) return {};
  Result<void> restarted;
  if (!retained_) {
    MutexLock lock(database_.commit_mutex());
    restarted = writer.try_restart();
  }
  mutex_.unlock();
  TRY(health_.fail_on_error(restarted));  // readers may or may not have seen the restart
  if (writer.view().header.mx_frame == 0) reset_thresholds();
  return {};
}

void Checkpointer::reset_thresholds() {
  background_at_ = context_.options.checkpoint_frames;
  foreground_at_ = kFullCheckpointFactor * background_at_;
}

void Checkpointer::set_wal_retained(bool retained) {
  MutexLock lock(mutex_);
  retained_ = retained;
}

bool Checkpointer::try_close_idle() {
  if (!mutex_.try_lock()) return false;
  const bool closed = close_idle();
  mutex_.unlock();
  return closed;
}

bool Checkpointer::close_idle() {
  const auto done = run_locked(Record::now);
  if (done.has_error() || !done->complete || pending_snapshot_) return false;
  {
    MutexLock lock(database_.commit_mutex());
    if (database_.checksums().state().checkpoint != database_.pos()) return false;
  }
  // EXCLUSIVE proves that no client is connected: a client holds SHARED as long as it uses the WAL.
  if (files_.live().lock_exclusive(0).has_error()) return false;
  const auto files = files_.release(ReplicaFiles::State::idle);
  Result<void> emptied = files->resize_shm(0);
  if (!emptied.has_error()) emptied = context_.placement().reset_wal_only(name_, database_.page_size());
  // Leftover frames match the database file, so readers are safe. At worst, reopening needs a snapshot.
  if (emptied.has_error())
    LOG_WARN("{}: cannot empty the WAL of the idle database: {}", name_, emptied.error().to_string());
  buffers_ = {};
  return true;
}

// A primary's WAL is not disposable: it must be durable and end where the wal-index says.
Result<LockedFiles> Checkpointer::release_for_promotion() {
  MutexLock checkpoint_lock(mutex_);
  LiveFiles& files = files_.live();
  TRY_ASSIGN(const BackfillResult done, run_locked(Record::now));
  if (files_.has_private_wal()) {
    // The locks are not needed: the primary serves no write lock before the promotion has ended.
    if (!done.complete) return make_error(Errc::internal, name_ + ": its file lacks logged commits");
    return LockedFiles();
  }
  // Read-only clients never delete the WAL, and SQLite would apply its frames to a restored database file.
  WalWriter& writer = files_.writer();
  // A restart would outdate the snapshot of a client that holds READ0 and waits for the write lock.
  if (done.complete && !retained_ && !pending_snapshot_ &&
      (!context_.access.serves_locks() || files.try_lock(sqlite::ShmLock::read0, 1))) {
    Result<void> restarted;
    if (writer.begin(false).has_value()) {
      MutexLock lock(database_.commit_mutex());
      restarted = writer.try_restart();
      writer.cancel();
    }
    files.unlock(sqlite::ShmLock::read0, 1);
    TRY(restarted);
  }
  TRY(files.lock(sqlite::ShmLock::write, 1, kReplicaLockWaitMs));
  TRY(files.lock(sqlite::ShmLock::checkpoint, 1, kReplicaLockWaitMs));
  TRY(writer.end_frames());
  TRY(database_.sync());
  TRY(sync_data(files.wal(), files.wal_name()));
  TRY(sync_data(files.database(), name_));
  const sqlite::WalIndexHeader header = writer.view().header;
  if (!done.complete) {
    TRY(note_retained_wal(context_.store, name_, {header.salts, header.mx_frame}));
    if (pending_snapshot_) TRY(pending_snapshot_->remove());
    pending_snapshot_.reset();
  }
  LockedFiles locked;
  locked.files = files_.release(ReplicaFiles::State::closed);
  return locked;
}

}  // namespace sluice::storage
