#include "storage/capture/capture_pipeline.h"

#include <fcntl.h>

#include <algorithm>
#include <array>

#include "base/log.h"
#include "storage/backing_guard.h"
#include "storage/recovery/file_set.h"
#include "storage/sqlite/journal.h"
#include "storage/tree/ordinary_files.h"

namespace sluice::storage {

CapturePipeline::CapturePipeline(CaptureContext& context, std::shared_ptr<Database> database)
    : counted_(PipelineCount::enter(context.pipelines)),
      context_(context),
      database_(std::move(database)),
      mutex_(database_->commit_mutex()),
      uses_quorum_(context.options.quorum != nullptr && context.options.quorum->needs_quorum(name())),
      files_(context.store.fs(), name(), context.store.backing_path(name())),
      rescans_(context.store.markers(), name()),
      format_(context, *database_, files_, rescans_),
      wal_(context, *database_, files_, rescans_, format_, durability_),
      journal_(context, *database_, files_, rescans_, format_, durability_) {
  MutexLock lock(mutex_);
  database_->set_page_source(this);
}

CapturePipeline::~CapturePipeline() {
  MutexLock lock(mutex_);
  if (database_->page_source() == this) database_->set_page_source(nullptr);
}

Result<void> CapturePipeline::check_health_locked() const {
  if (health_ == Health::renaming) return make_error(Errc::busy, name() + ": it is being renamed");
  return failed() ? make_error(Errc::io, failure_) : Result<void>();
}

Result<void> CapturePipeline::check_health() const {
  MutexLock lock(mutex_);
  return check_health_locked();
}

void CapturePipeline::stop(Error error) {
  MutexLock lock(mutex_);
  fail(std::move(error));
}

void CapturePipeline::stop_after_failed_sync(Error error) {
  MutexLock lock(mutex_);
  fail_sync(std::move(error));
}

CapturePipeline::State CapturePipeline::state() {
  MutexLock lock(mutex_);
  return {files_.wal() != nullptr,
          files_.needs_index(),
          has_journal() && has_dirty_pages(),
          has_uncaptured_journal(),
          !failed() && rescans_.has(Rescan::unjournaled),
          !failed() && rescans_.has(Rescan::replaced),
          journal_.dirty().is_all() || journal_.dirty().contains(Pgno(1))};
}

Result<void> CapturePipeline::check_logged() {
  MutexLock lock(mutex_);
  if (context_.store.unreplicated().has(name(), Unreplicated::Cause::format)) TRY(format_.check_replicated());
  if (!rescans_.has_uncaptured_writes()) return {};
  return make_error(Errc::busy, "a program on the primary is still writing or replacing " + name());
}

void CapturePipeline::close_index() {
  MutexLock lock(mutex_);
  files_.set_index(nullptr);
}

Error CapturePipeline::fail(Error error, Health next) {
  CHECK(next != Health::ok);
  if (health_ != Health::rejected) health_ = next;
  failure_ = error.message;
  database_->set_fault(error.message);
  LOG_ERROR("{}: stopped: {}; fix the cause and restart the node", name(), error.message);
  return error;
}

// After a failed sync, the kernel marks the unwritten pages as clean. A second sync would succeed, and the
// next start would read the pages from the cache.
Error CapturePipeline::fail_sync(Error error) {
  if (failed() && health_ != Health::renaming) return error;
  const Result<void> marked = context_.store.markers().create(Marker::sync_failed, name());
  if (marked.has_error()) LOG_ERROR("{}: {}", name(), marked.error().message);
  error.message += "; recent writes may not be on the disk (see the kernel's log)";
  return fail(std::move(error));
}

Result<void> CapturePipeline::open_files() {
  TRY_ASSIGN(const auto file, files_.open(""));
  TRY_ASSIGN(const auto wal, files_.open("-wal"));
  TRY_ASSIGN(const auto shm, files_.open("-shm"));
  if (!database_->deleted()) TRY(context_.store.guard().hold(name()));
  MutexLock lock(mutex_);
  least_wal_bytes_ = wal != nullptr ? value_or(wal->size(), 0, "the next capture measures it") : 0;
  wal_seal_.renew();
  files_.set_database(file);
  wal_.set_wal(file != nullptr ? wal : nullptr);  // I3: a WAL without its database file has no content
  // In this order, a client that connects meanwhile is noticed either here or by wal_opened().
  files_.set_shm_state(ShmState::absent);
  if (shm != nullptr && !context_.is_closed(name() + "-shm")) files_.set_shm_state(ShmState::present);
  durability_.reset_wal();
  durability_.file_changed();
  durability_.journal_ended();
  durability_.names_changed();
  durability_.ancestors_changed();
  return {};
}

void CapturePipeline::open_index() {
  MountAccess* access = context_.access.load();
  std::uint64_t generation = 0;
  {
    MutexLock lock(mutex_);
    if (access == nullptr || !files_.needs_index()) return;
    generation = files_.shm_generation();
  }
  auto view = make_index_view(*access);
  if (view == nullptr) return;
  MutexLock lock(mutex_);
  // If the -shm was removed or replaced meanwhile, the view would probe the locks of the old inode.
  if (generation == files_.shm_generation() && files_.needs_index()) files_.set_index(std::move(view));
}

std::shared_ptr<const ShmView> CapturePipeline::make_index_view(MountAccess& access) {
  auto backing = files_.open("-shm");
  // With a quorum, a client's write to the WAL may be waiting for this thread. A rename locks the directory,
  // and then waits for the page of that write, so this must not wait for the directory.
  auto probe =
      uses_quorum_ ? access.open_for_request(name() + "-shm", O_RDWR) : access.open(name() + "-shm", O_RDWR);
  if (probe.has_error() && probe.error().code != Errc::not_found && !context_.stopping.load())
    LOG_WARN("{}: cannot open its -shm: {}", name(), probe.error().message);
  if (backing.has_error() || *backing == nullptr || probe.has_error()) return nullptr;
  if (!access.passthrough()) *backing = nullptr;
  auto file = !uses_quorum_           ? Result<UniqueFd>(UniqueFd())
              : access.serves_locks() ? access.open_for_locks(name(), O_RDONLY)
                                      : access.open_for_request(name(), O_RDONLY);
  auto locks = access.serves_locks() ? access.open_for_locks(name() + "-shm", O_RDONLY) : UniqueFd();
  if (file.has_error() || locks.has_error()) return nullptr;
  return std::make_shared<const ShmView>(*backing, std::move(*probe), std::move(*file), std::move(*locks));
}

// A client that writes the WAL has finished its writes to the file, and its frames build on them.
bool CapturePipeline::has_commits_after_unjournaled() {
  if (files_.wal() == nullptr || journal_.is_active() || !journal_.dirty().any()) return false;
  if (wal_.pending().blocks_writer()) return true;  // a quorum commit, which the wal-index does not show yet
  const auto work = wal_.has_work();
  return work.has_value() && *work && sqlite::read_wal_header(*files_.wal()).has_value();
}

Result<void> CapturePipeline::capture(Step step) {
  if (has_commits_after_unjournaled()) rescans_.set(Rescan::replaced);
  Result<void> captured = capture_replacement();
  if (captured.has_value()) captured = step(wal_, journal_);
  if (captured.has_error()) persist_rescan();
  track_publication();
  return captured;
}

// Neither the backup nor the holder of a write token may build on a position that readers may never see.
// I15: a position that readers see is not tentative, even if it has missed its quorum. A rollback or a write
// without a journal can leave such a position, and no later change set need follow it.
void CapturePipeline::track_publication() {
  const bool ahead = wal_.is_ahead_of_readers();
  const bool was_ahead = std::exchange(was_ahead_, ahead);
  if (ahead && !was_ahead) mark_tentative();
  const bool files_differ_from_log = rescans_.has(Rescan::replaced) || rescans_.has(Rescan::interrupted) ||
                                     (rescans_.has(Rescan::unreadable) && !database_->deleted());
  if (ahead || files_differ_from_log) return;
  const bool has_file_writer = has_uncaptured_journal() || rescans_.has(Rescan::unjournaled);
  // The outcome of a WAL commit does not depend on programs that are writing the database file.
  if (was_ahead || !has_file_writer) confirm(database_->pos().txid);
}

// A replacement comes before any newer change. Applied to the old file, that change would produce a database
// that never existed.
Result<void> CapturePipeline::capture_replacement() {
  if (!rescans_.has(Rescan::replaced)) return {};
  TRY(files_.database() == nullptr ? capture_deletion() : rescan_file_set());
  rescans_.clear(Rescan::replaced);
  rescans_.clear(Rescan::other_file);
  return {};
}

// I3: reads the files as a new connection would. SQLite keeps a journal complete at all times, so this is
// also correct during a client's transaction.
Result<void> CapturePipeline::rescan_file_set() {
  TRY_ASSIGN(const auto wal, files_.open("-wal"));
  TRY_ASSIGN(const auto view, rolled_back_view(context_.store, files_.path(), database_.get()));
  wal_seal_.renew();
  wal_.set_wal(wal);
  wal_.forget();
  durability_.reset_wal();
  files_.set_rolled_back_view(view);
  if (view != nullptr) journal_.adopt_hot_journal();
  TRY(rescan("its files were replaced"));
  if (view == nullptr) {
    journal_.clear_dirty();
    if (journal_.is_hot()) journal_.finish();
  }
  release_committed();
  return {};
}

// The content can differ from the position: SQLite overwrites free pages without journaling them, and a
// commit is logged before its journal ends.
Result<void> CapturePipeline::capture_through_journal() {
  TRY_ASSIGN(const auto view, rolled_back_view(context_.store, files_.path(), database_.get()));
  files_.set_rolled_back_view(view);
  const bool beside_wal = files_.wal() != nullptr && journal_.dirty().any();
  Result<void> captured = beside_wal ? rescan("it has both a journal and a WAL") : journal_.capture_view();
  if (captured.has_error()) {
    files_.set_rolled_back_view(nullptr);
    return captured;
  }
  if (view == nullptr) {
    journal_.finish();
    acknowledged_.rolling_back = false;
  }
  release_committed();
  track_publication();
  return {};
}

// The position holds committed content only, and depends on every member of the file set (I2).
void CapturePipeline::release_committed() {
  durability_.file_changed();
  durability_.journal_ended();
  durability_.names_changed();
  if (journal_.is_active()) acknowledged_.pos = database_->pos();  // the rollback needs no quorum
  database_->log().release_hold();
}

void CapturePipeline::mark_external_change() {
  if (files_.database() == nullptr) return;  // the arrival of the file starts the comparison
  rescans_.set(Rescan::replaced);
  rescans_.set(Rescan::unjournaled);  // keeps the marker until the program has finished
  persist_rescan();
}

int CapturePipeline::run_external_change(FunctionRef<int()> perform) {
  MutexLock lock(mutex_);
  if (failed() || context_.refuse_commits) return EIO;
  mark_external_change();
  return perform();
}

void CapturePipeline::note_external_change() {
  MutexLock lock(mutex_);
  mark_external_change();
}

bool CapturePipeline::waits_for_writers() {
  if (!rescans_.has(Rescan::unjournaled) || !context_.writers.has_database(name())) return false;
  if (files_.liveness() == Liveness::dead) return true;
  const auto work = wal_.has_work();  // a connected client's commits do not wait
  return work.has_value() && !*work;
}

Result<void> CapturePipeline::gate(Trigger trigger) {
  if (files_.wal() == nullptr) return {};
  TRY(capture([trigger](WalCapture& wal, JournalCapture&) { return wal.capture(trigger); }));
  // I1: a gate leaves no rescan for later.
  CHECK(!rescans_.has(Rescan::replaced) && !rescans_.has(Rescan::interrupted));
  return flush_log();
}

bool CapturePipeline::may_have_work() {
  if (!mutex_.try_lock()) return true;
  bool found = database_->log().released() < database_->pos().txid;
  if (!found) {
    const auto work = wal_.has_work();
    found = (rescans_.has(Rescan::replaced) || work.has_error() || *work) && !waits_for_writers();
  }
  found = found && !failed();
  mutex_.unlock();
  return found;
}

bool CapturePipeline::has_logged_visible_commits() {
  if (!mutex_.try_lock()) return false;
  const bool is_logged = !failed() && !rescans_.has_uncaptured_writes() &&
                         !rescans_.has(Rescan::unreadable) && !has_journal() && wal_.has_logged_published();
  mutex_.unlock();
  return is_logged;
}

bool CapturePipeline::may_have_uncommitted_frames() {
  if (!mutex_.try_lock()) return true;
  const bool found = !failed() && wal_.has_uncommitted_frames();
  mutex_.unlock();
  return found;
}

Result<bool> CapturePipeline::capture_committed() {
  MutexLock lock(mutex_);
  TRY(check_health_locked());
  const Pos before = database_->pos();
  if (!waits_for_writers())
    TRY(capture([](WalCapture& wal, JournalCapture&) { return wal.capture(Trigger::tail); }));
  if (context_.stopping.load(std::memory_order_relaxed)) files_.set_index(nullptr);
  const Pos after = database_->pos();
  CHECK(after == before || after.txid > before.txid);  // I3
  // Without a shared wal-index, a captured WAL commit may be unpublished and still need its quorum.
  if (uses_quorum_ && after != before && !has_journal() &&
      wal_.pending().state() == PendingCommit::State::none &&
      (!wal_.has_logged_frames() || files_.liveness() == Liveness::live))
    acknowledged_.pos = after;  // readers can already see it
  return sync_requested_.exchange(false, std::memory_order_relaxed) || needs_sync();
}

// Every write to the file needs the commit lock, so a client that takes its lock after the test waits for the
// capture instead of getting SQLITE_BUSY.
Result<bool> CapturePipeline::capture_if_unlocked(int probe) {
  if (rescans_.has(Rescan::unjournaled)) {
    if (context_.writers.has_database(name())) return false;
    const bool written = has_dirty_pages() && !has_journal();
    if (written && is_write_locked(probe, sqlite::kSharedFirst, kUnguardedSharedSize)) return false;
    TRY(capture_unjournaled());
    rescans_.clear(Rescan::unjournaled);
    track_publication();
    context_.counters.unjournaled.fetch_add(1, std::memory_order_relaxed);
  }
  if (!has_uncaptured_journal()) return true;
  // SQLite keeps its journal open until it commits, whatever kind of locks it uses.
  if (!context_.is_closed(name() + "-journal") || is_write_locked(probe, sqlite::kReservedByte, 1))
    return false;
  TRY(capture_through_journal());
  return true;
}

Result<void> CapturePipeline::capture_at_stop() {
  // I23: before the files are opened again, which would adopt a foreign WAL.
  ignore_error(check_backing_files(), "no change set builds on that change, and close() reports it");
  TRY(open_files());
  MutexLock lock(mutex_);
  TRY(check_health_locked());
  files_.set_shm_state(ShmState::absent);  // the next start fences any orphan that still holds the -shm
  TRY(capture([](WalCapture& wal, JournalCapture& journal) {
    // Unlike a gate, Trigger::tail leaves unsalted frames for the next start to repair.
    return journal.is_active() ? Result<void>() : wal.capture(Trigger::tail);
  }));
  if (rescans_.has(Rescan::unjournaled)) TRY(capture_unjournaled());
  rescans_.clear(Rescan::unjournaled);
  // The clean-stop record must stay true after a power loss, so both files have to be synced.
  durability_.file_changed();
  durability_.captured_from_file();
  durability_.reset_wal();
  return {};
}

Result<void> CapturePipeline::begin_hand_over(bool in_use) {
  MutexLock lock(mutex_);
  // The mount refuses writes by now, so an open journal transaction can only be rolled back.
  if (has_uncaptured_journal()) TRY(capture_through_journal());
  files_.cancel_closing();  // the conversion to a replica keeps every commit in the WAL
  if (!in_use) wal_.exclude_writers();
  return {};
}

Result<void> CapturePipeline::end_hand_over() {
  MutexLock lock(mutex_);
  if (wal_.is_ahead_of_readers() || wal_.pending().blocks_writer())
    return make_error(Errc::busy, "a commit may still be published");
  files_.set_index(nullptr);
  database_->log().release_hold();
  if (rescans_.has_uncaptured_writes()) return make_error(Errc::busy, "it is still being written");
  if (rescans_.has(Rescan::unreadable) && !database_->deleted())
    return make_error(Errc::unsupported, "its file is not replicated");
  return {};
}

// An empty file is not yet a database, so capture is not told when another file replaces it.
Result<void> CapturePipeline::refresh_database_file() {
  if (files_.database() != nullptr && (database_->page_count() != 0 || has_dirty_pages())) return {};
  TRY_ASSIGN(auto file, files_.open(""));
  wal_seal_.renew();
  files_.set_database(std::move(file));
  durability_.ancestors_changed();
  return {};
}

Result<void> CapturePipeline::before_backfill() {
  if (rescans_.has(Rescan::replaced))
    TRY(capture([](WalCapture&, JournalCapture&) { return Result<void>(); }));
  return gate(Trigger::backfill);
}

void CapturePipeline::defer_rescan() {
  rescans_.set(Rescan::replaced);
  persist_rescan();
}

void CapturePipeline::reject(const Error& error, bool rescan) {
  MutexLock lock(mutex_);
  if (rescan) defer_rescan();
  fail(error, Health::rejected);
}

void CapturePipeline::expect_replacement(bool expected) {
  MutexLock lock(mutex_);
  if (!expected) thaw();
  const bool replacing = expected && database_->page_count() != 0;  // the next start rescans a new one anyway
  rescans_.set(Rescan::replacing, replacing);
  if (replacing) persist_rescan();
}

void CapturePipeline::file_replaced() {
  if (const auto opened = open_files(); opened.has_error())
    LOG_WARN("{}: {}", name(), opened.error().message);
  MutexLock lock(mutex_);
  thaw();
  wal_.forget();
  finish_transaction();
  rescans_.set(Rescan::replaced);
  rescans_.set(Rescan::other_file);
  rescans_.clear(Rescan::replacing);
  if (context_.writers.has_database(name())) mark_external_change();
}

CapturePipeline::Coverage CapturePipeline::freeze() {
  MutexLock lock(mutex_);
  if (failed()) return Coverage::incomplete;
  health_ = Health::renaming;
  constexpr std::array kUncaptured{Rescan::unjournaled, Rescan::replaced, Rescan::interrupted,
                                   Rescan::unreadable};
  const bool needs_rescan = std::ranges::any_of(
      kUncaptured, [&](Rescan reason) NO_THREAD_SAFETY_ANALYSIS { return rescans_.has(reason); });
  if (needs_rescan || has_uncaptured_journal() || wal_.is_ahead_of_readers()) return Coverage::incomplete;
  return wal_.has_logged_frames() || has_journal() || has_dirty_pages() ? Coverage::file_and_side_files
                                                                        : Coverage::file_only;
}

void CapturePipeline::thaw() {
  if (health_ == Health::renaming) health_ = Health::ok;
}

// The analysis does not know that mutex_ is the commit lock.
Result<void> CapturePipeline::file_renamed(const Rename& rename, const PageSums& sums,
                                           bool is_exact) NO_THREAD_SAFETY_ANALYSIS {
  TRY(open_files());
  MutexLock lock(mutex_);
  if (health_ != Health::renaming) return make_error(Errc::io, failure_);
  if (files_.database() == nullptr) return make_error(Errc::not_found, files_.path() + " is missing");
  // I2: the new log cannot restore the file.
  if (const Result<void> synced = files_.database()->sync_data(); synced.has_error())
    return fail_sync(synced.error());
  TRY(context_.store.guard().hold(name()));
  if (!is_exact) TRY(rescans_.create_marker());
  wal_.forget();
  files_.set_rolled_back_view(nullptr);
  TRY(log_target(*database_, rename, sums));
  finish_transaction();
  for (const Rescan reason : {Rescan::unjournaled, Rescan::replacing, Rescan::interrupted})
    rescans_.clear(reason);
  rescans_.set(Rescan::replaced, !is_exact);
  rescans_.clear(Rescan::other_file);
  format_.file_removed();
  TRY(format_.recover());
  if (is_exact) TRY(check_format());
  if (context_.writers.has_database(name())) mark_external_change();
  request_sync();
  thaw();
  return {};
}

bool CapturePipeline::file_fits_in_pages() const {
  return fits_in_pages(context_.store, name(),
                       [this](ByteView head) { return context_.cipher_page_sizes.find(head); });
}

bool CapturePipeline::adopt() {
  if (const auto opened = open_files(); opened.has_error())
    LOG_WARN("{}: {}", name(), opened.error().message);
  const bool fits = file_fits_in_pages();
  MutexLock lock(mutex_);
  fits ? defer_rescan() : rescans_.set(Rescan::unreadable);
  return fits;
}

void CapturePipeline::drop_wal() {
  least_wal_bytes_ = 0;
  wal_seal_.renew();
  wal_.set_wal(nullptr);
  wal_.forget();
  durability_.names_changed();
}

void CapturePipeline::file_removed() {
  {
    MutexLock lock(mutex_);
    thaw();
    drop_wal();
    files_.set_shm_state(ShmState::absent);
    files_.set_database(nullptr);
    rescans_.clear(Rescan::replacing);
    const Result<void> logged = capture_deletion();
    finish_transaction();  // an uncommitted change set is released together with the deletion
    if (logged.has_error()) {
      defer_rescan();
      LOG_ERROR("{}: deleted, but that could not be recorded yet: {}", name(), logged.error().message);
      return;
    }
    rescans_.clear(Rescan::replaced);
    rescans_.clear(Rescan::other_file);
    track_publication();
  }
  ignore_error(make_durable(), "a failed sync fails the database");
}

bool CapturePipeline::disconnected() {
  MutexLock lock(mutex_);
  files_.set_shm_state(ShmState::absent);
  if (files_.database() == nullptr) return false;
  if (files_.wal() == nullptr) return false;
  if (const auto wal = files_.open("-wal"); wal.has_value() && *wal == nullptr) {
    drop_wal();  // the mount has set it aside
    defer_rescan();
  }
  return true;
}

// The change set is durable before the committing operation, and leaves the node after it. If the operation
// fails or this process dies first, SQLite rolls back, and the next change set reverts this one.
Result<int> CapturePipeline::end_journal(bool removes, FunctionRef<int()> perform) {
  MutexLock lock(mutex_);
  if (failed()) return EIO;
  // capture_if_unlocked() has reverted the commit since the quorum acknowledged it. This can happen only to a
  // client without POSIX locks.
  const bool reverted = files_.has_rolled_back_view() && has_dirty_pages() && !journal_.must_roll_back();
  if (uses_quorum_ && reverted && !acknowledged_.rolling_back) return EIO;
  const bool logged = uses_quorum_ && acknowledged_.file_changes == durability_.file_changes();
  if (has_dirty_pages() && !logged) {
    // A transaction that the quorum refused is already in the log, so its rollback looks like a change.
    if (context_.refuse_commits && !acknowledged_.rolling_back) {
      const auto changes = journal_.has_changes();
      if (changes.has_error() || *changes) return EIO;  // SQLite rolls back and ends the journal again
    }
    TRY(capture_journal());
  }
  // I2: SQLite may not sync the end of its journal, and a journal that returns after a power failure can undo
  // the commit. The reply therefore waits for that sync if other nodes or other databases have committed
  // already.
  const bool syncs_end =
      holds_all_commits() || logged || value_or(has_super_journal(), true, "syncing is safe");
  if (const int rc = perform(); rc != 0) return rc;
  if (syncs_end) {
    const Result<void> synced = removes ? sync_directories(false) : sync_journal();
    if (synced.has_error()) return fail_sync(synced.error());
  } else {
    removes ? durability_.names_changed() : durability_.journal_ended();
  }
  finish_transaction();
  track_publication();
  return 0;
}

Result<bool> CapturePipeline::has_super_journal() {
  TRY_ASSIGN(const auto journal, files_.open("-journal"));
  if (journal == nullptr) return false;
  TRY_ASSIGN(const auto super_journal, sqlite::read_super_journal_name(*journal));
  return super_journal.has_value();
}

// The content of the database file is committed.
void CapturePipeline::finish_transaction() {
  journal_.finish();
  acknowledged_.rolling_back = false;
  acknowledged_.pos = database_->pos();
  if (database_->log().release_hold() || marker_is_obsolete()) request_sync();
}

void CapturePipeline::file_opened() {
  MutexLock lock(mutex_);
  if (files_.database() == nullptr) ignore_error(refresh_database_file(), "the next capture opens it");
}

bool CapturePipeline::begin_journal() {
  MutexLock lock(mutex_);
  if (!failed()) journal_.begin();
  return !failed();
}

// The client may roll back a journal that was copied in before the file.
void CapturePipeline::journal_reopened() {
  MutexLock lock(mutex_);
  if (!has_journal() && has_dirty_pages()) rescans_.set(Rescan::replaced);
}

void CapturePipeline::wal_opened(WalOpen kind) {
  MutexLock lock(mutex_);
  if (kind == WalOpen::write_wal && has_journal()) rescans_.set(Rescan::replaced);  // it has ended unobserved
  if (files_.database() == nullptr) {  // I3: a WAL without its database file has no content
    if (const auto file = files_.open(""); file.has_value() && *file == nullptr) return;
  }
  files_.cancel_closing();
  if (files_.wal() == nullptr) {
    if (const auto wal = files_.open("-wal"); wal.has_value()) wal_.set_wal(*wal);
    durability_.names_changed();
  }
  if (kind == WalOpen::index && files_.shm_state() != ShmState::present)
    files_.set_shm_state(ShmState::present);
}

Result<int> CapturePipeline::remove_wal(std::optional<std::uint64_t> size,
                                        FunctionRef<Result<int>(bool)> perform) {
  MutexLock lock(mutex_);
  if (failed()) return EIO;
  const Pos before = database_->pos();
  TRY(gate(Trigger::gate));
  if (database_->pos() != before) request_sync();
  if (size == 0) wal_.note_backfilled();
  const bool loses_frames = !size && !wal_.is_backfilled();
  if (loses_frames) persist_rescan(true);  // in case this process dies before it logs the loss
  const bool is_readable = !database_->deleted() && !rescans_.has(Rescan::unreadable);
  TRY_ASSIGN(const FormatTracker::Traits file, is_readable ? format_.traits() : FormatTracker::Traits());
  least_wal_bytes_ = 0;
  TRY_ASSIGN(const int rc, perform(file.may_use_journal()));
  wal_seal_.renew();
  if (size) return rc;
  if (const auto logged = rc == 0 ? wal_.wal_removed() : Result<void>(); logged.has_error()) {
    defer_rescan();
    LOG_WARN("{}: {}", name(), logged.error().message);
  }
  if (database_->pos() != before || rescans_.has(Rescan::replaced) || loses_frames) {
    durability_.captured_from_file();  // any change set after the gate came from the file
    request_sync();
  }
  return rc;
}

Result<int> CapturePipeline::remove_shm(FunctionRef<int()> perform) {
  MutexLock lock(mutex_);
  if (failed()) return EIO;
  const Pos before = database_->pos();
  TRY(gate(Trigger::gate));
  if (database_->pos() != before) request_sync();
  wal_.note_backfilled();
  const bool live = files_.liveness() == Liveness::live;
  const int rc = perform();
  if (rc == 0) live ? wal_.begin_closing() : files_.set_shm_state(ShmState::absent);
  return rc;
}

Result<int> CapturePipeline::prepare_journal_commit() {
  MutexLock lock(mutex_);
  if (failed() || context_.refuse_commits) return EIO;
  TRY(capture_journal());
  return 0;
}

Result<void> CapturePipeline::capture_journal() {
  database_->log().hold(database_->pos().txid.next());
  files_.set_rolled_back_view(nullptr);
  TRY(wal_.has_logged_frames() ? rescan("it has both a journal and a WAL") : journal_.capture());
  return flush_log();
}

Result<void> CapturePipeline::flush_log() {
  if (database_->log().released() >= database_->pos().txid) return {};
  const auto flushed = database_->log().flush();
  return flushed.has_error() ? fail(flushed.error()) : Result<void>();
}

Result<void> CapturePipeline::mark_unjournaled() {
  TRY(rescans_.create_marker());
  rescans_.set(Rescan::unjournaled);
  if (database_->page_count() == 0) return {};  // a file that is being copied in needs no warning
  const bool first = database_->set_warning(
      "written without a journal that protects it (journal_mode MEMORY or OFF, or a program that is not "
      "SQLite): a crash in the middle of such a write can damage it");
  if (first) LOG_WARN("{}: {}", name(), database_->warning());
  return {};
}

Result<void> CapturePipeline::capture_unjournaled() {
  if (!journal_.is_active() && journal_.dirty().any()) {
    // A WAL or a hot journal hides pages of the file, so the dirty pages are enough only without them.
    for (const char* suffix : {"-wal", "-journal"}) {
      TRY_ASSIGN(const auto side, files_.open(suffix));
      if (side == nullptr) continue;
      TRY_ASSIGN(const bool content,
                 sqlite::journal_has_content(*side));  // a WAL's first byte is not zero either
      if (content) rescans_.set(Rescan::replaced);
    }
  }
  TRY(capture_replacement());
  if (journal_.is_active()) return {};
  TRY(journal_.capture());
  journal_.clear_dirty();
  return {};
}

Result<void> CapturePipeline::capture_deletion() NO_THREAD_SAFETY_ANALYSIS {  // mutex_ is the commit lock
  format_.file_removed();
  rescans_.clear(Rescan::unobserved);
  context_.store.guard().release(name());
  if (database_->page_count() == 0) return {};
  const auto none = [](Pgno) -> Result<ByteView> {
    return make_error(Errc::internal, "a deletion has no pages");
  };
  const CommitInput input{database_->page_size(), 0, {}, none, none, {}};
  TRY(database_->commit(input, context_.options.epoch, context_.store.node_id()));
  return {};
}

Result<void> CapturePipeline::rescan(std::string_view why) {
  // Decision 0049: no log begins with a file whose bytes it would lose, unless SQLite has written that file.
  if (database_->deleted() && !has_dirty_pages() &&
      (!file_fits_in_pages() || is_ordinary_file(context_.store, name()))) {
    rescans_.set(Rescan::unreadable);
    return {};
  }
  Result<void> compared = wal_.rescan(why);
  if (compared.has_error() && compared.error().code == Errc::unsupported)
    return {};  // format_ has reported it
  return compared;
}

void CapturePipeline::persist_rescan(bool always) {
  if (!always && (!rescans_.needs_full_rescan() || failed() || foreign_change_)) return;
  const Result<void> marked = rescans_.create_marker();
  if (!marked.has_error()) return;
  LOG_ERROR("{}: {}; the next start will compare all databases", name(), marked.error().message);
  context_.store.mark_files_untrusted();
}

bool CapturePipeline::marker_is_obsolete() const {
  // The marker also tells the next start that a client has written the content that is not replicated.
  const bool is_unreplicated = rescans_.has(Rescan::unreadable) && !database_->deleted();
  return rescans_.has_marker() && !rescans_.has_uncaptured_writes() && !journal_.is_active() &&
         !is_unreplicated;
}

std::optional<sqlite::WalPosition> CapturePipeline::logged_frames() const {
  return wal_.has_logged_frames() ? std::optional(wal_.logged_position()) : std::nullopt;
}

bool CapturePipeline::needs_sync() {
  return database_->log().released() < database_->pos().txid || marker_is_obsolete();
}

bool CapturePipeline::is_durable() {
  MutexLock lock(mutex_);
  return failed() || has_uncaptured_journal() || (durability_.is_durable(logged_frames()) && !needs_sync());
}

// SQLite syncs the directory after creating and syncing a journal or WAL, but after a removal only with
// synchronous=EXTRA. A power loss can therefore bring back a journal, which SQLite rolls back, or lose a WAL.
Result<void> CapturePipeline::sync_directories(bool ancestors) {
  const std::string root = context_.store.fs_dir();
  for (std::string path = parent_directory(files_.path());; path = parent_directory(path)) {
    const Result<void> synced = context_.store.fs().sync_directory(path);
    if (synced.has_error() && synced.error().code != Errc::not_found)
      return synced;  // it may have been moved
    if (!ancestors || path.size() <= root.size()) return {};
  }
}

Result<void> CapturePipeline::sync_journal() {
  TRY_ASSIGN(const auto journal, files_.open("-journal"));
  return journal != nullptr ? journal->sync_data() : Result<void>();
}

Result<void> CapturePipeline::make_durable() {
  // I2: the kernel reports a failed write-back once per descriptor. Of two concurrent syncs, one would get
  // the error while the other succeeded and released the change sets.
  MutexLock syncing(sync_mutex_);
  DurabilityTracker::Plan plan;
  std::shared_ptr<File> wal;
  std::shared_ptr<File> file;
  Txid captured;  // other threads can capture more during the syncs
  bool remove_marker = false;
  {
    MutexLock lock(mutex_);
    TRY(check_health_locked());
    captured = database_->pos().txid;
    plan = durability_.plan(logged_frames());
    if (plan.wal) wal = files_.wal();
    if (plan.file) file = files_.database();
    plan.file = file != nullptr;
    remove_marker = marker_is_obsolete();
  }
  const Result<void> files = [&]() -> Result<void> {
    if (wal != nullptr) TRY(wal->sync_data());
    if (file != nullptr) TRY(file->sync_data());
    if (plan.journal) TRY(sync_journal());
    return plan.names || plan.ancestors ? sync_directories(plan.ancestors) : Result<void>();
  }();
  // A client's sync may have failed meanwhile.
  const Result<void> log = files.has_error() || failed() ? files : database_->sync(captured);
  MutexLock lock(mutex_);
  if (files.has_error()) return fail_sync(files.error());
  TRY(check_health_locked());
  if (log.has_error()) return fail(log.error());
  const bool captured_more = database_->pos().txid != captured;
  durability_.complete(plan, captured_more);
  // A deletion that was logged during the syncs needs the marker until it is durable itself.
  if (captured_more && database_->deleted()) remove_marker = false;
  return remove_marker && marker_is_obsolete() ? rescans_.remove_marker() : Result<void>();
}

// The members then sync the change set while this node syncs the WAL. If a power failure loses the frames,
// the next start restores their pages from the log. No client has been told of that commit yet.
Result<void> CapturePipeline::release_unpublished() {
  MutexLock syncing(sync_mutex_);
  Txid captured;
  {
    MutexLock lock(mutex_);
    TRY(check_health_locked());
    const auto published = wal_position().frame != 0 ? std::optional(wal_position()) : std::nullopt;
    if (wal_.pending().frames() == nullptr || !durability_.is_durable(published)) return {};
    captured = database_->pos().txid;
  }
  const Result<void> synced = database_->sync(captured);
  MutexLock lock(mutex_);
  return synced.has_error() ? fail(synced.error()) : synced;
}

Result<void> CapturePipeline::mark_durable() {
  MutexLock lock(mutex_);
  TRY(check_health_locked());
  durability_.complete_all(wal_.logged_position());
  database_->log().note_durable(database_->pos().txid);
  return marker_is_obsolete() ? rescans_.remove_marker() : Result<void>();
}

Result<void> CapturePipeline::read_page(Pgno pgno, ByteSpan out) {
  if (rescans_.has(Rescan::replaced))
    return make_error(Errc::busy, name() + ": its files are being replaced");
  if (files_.has_rolled_back_view() || !journal_.dirty().contains(pgno)) return wal_.read_page(pgno, out);
  return make_error(Errc::busy,
                    fmt::format("{}: page {} belongs to an open transaction", name(), pgno.value()));
}

}  // namespace sluice::storage
