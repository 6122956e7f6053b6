#include "fuse/capture/captured_database.h"

#include <fcntl.h>

#include <cerrno>

#include "base/log.h"
#include "storage/recovery/file_set.h"
#include "storage/sqlite/database_format.h"
#include "storage/tree/super_journal.h"

namespace sluice::fuse {
namespace {

using storage::is_write_locked;
using storage::ShmState;

// On the plain path, WAL appends and wal-index write-backs say nothing about commits. They must not take the
// commit lock, because its holder may be reading the wal-index through the mount and waiting for them.
bool bypasses_commit_lock(const Op& op) {
  if (op.file == FileKind::wal) return op.kind == OpKind::write;
  return op.file == FileKind::shm && (op.kind == OpKind::write || op.kind == OpKind::truncate);
}

// rm, or cp and its like. SQLite does none of this to a database with a WAL.
bool replaces_database(const Op& op) {
  if (op.file != FileKind::database) return false;
  return op.kind == OpKind::unlink || (op.kind == OpKind::truncate && op.size == 0) ||
         (op.kind == OpKind::write && op.write_only);
}

Error needs_journal() {
  return make_error(Errc::io,
                    "its commits have to be acknowledged by other nodes (sync), which needs a "
                    "journal on disk: use journal_mode WAL, DELETE, TRUNCATE or PERSIST. To copy a "
                    "database into the mount, use cp, mv or `sluice import`");
}

}  // namespace

bool CapturedDatabase::reads_mount() const {
  return context_.plain.load(std::memory_order_relaxed) && files_.shm_state() == ShmState::present;
}

bool CapturedDatabase::has_wal() {
  MutexLock lock(pipeline_->mutex());
  return files_.wal() != nullptr;
}

bool CapturedDatabase::has_uncaptured_journal() {
  MutexLock lock(pipeline_->mutex());
  return pipeline_->has_uncaptured_journal();
}

bool CapturedDatabase::has_open_journal() {
  MutexLock lock(pipeline_->mutex());
  return pipeline_->has_journal() && pipeline_->has_dirty_pages();
}

bool CapturedDatabase::needs_rescan(Rescan reason) {
  MutexLock lock(pipeline_->mutex());
  return pipeline_->needs_rescan(reason) && !pipeline_->failed();
}

bool CapturedDatabase::waits_for_quorum(const Op& op) {
  if (!pipeline_->uses_quorum()) return false;
  if (op.file == FileKind::journal) return ends_journal(op);
  if (op.file == FileKind::database) return op.kind == OpKind::fsync;
  if (op.file != FileKind::wal || op.kind != OpKind::write) return false;
  const auto frame = quorum_.commit_frame(op.offset, op.data);
  return frame.has_error() || *frame != 0;
}

bool CapturedDatabase::can_run_inline(const Op& op) {
  if (op.kind == OpKind::rename || op.database_in_use || waits_for_quorum(op)) return false;
  if (bypasses_commit_lock(op)) return true;
  if (reads_mount()) return false;
  if (op.kind == OpKind::open || op.kind == OpKind::create) return true;
  if (op.file == FileKind::database && op.kind == OpKind::unlink) return false;
  if (replaces_database(op) && files_.share_wal() != nullptr) return false;
  if (!pipeline_->mutex().try_lock()) return false;
  const bool blocks = files_.needs_index() || classifier_.needs_identification(*pipeline_, op) ||
                      (pipeline_->uses_quorum() && classifier_.may_end_first_commit(*pipeline_, op));
  pipeline_->mutex().unlock();
  return !blocks;
}

int CapturedDatabase::to_errno(const Error& error) const {
  if (error.code == Errc::no_space) return ENOSPC;
  if (error.code == Errc::read_only) return EROFS;
  LOG_WARN("{}: refused an operation: {}", name(), error.message);
  return EIO;
}

// Opens the wal-index if capture needs it. Returns WalKeeper::open_if_exclusive() if the database is in use.
//
// The kernel locks the directory until the UNLINK is answered. An open through the mount needs that lock if a
// fence has just removed the name from the kernel's cache. Another thread therefore opens the files, and this
// one ends such a deadlock by refusing the UNLINK. A closing SQLite connection ignores that error.
Result<UniqueFd> CapturedDatabase::open_during_unlink(const Op& op) {
  constexpr auto kOpenWait = std::chrono::seconds(3);
  struct Outcome {
    Mutex mutex;
    CondVar arrived;
    std::optional<UniqueFd> locked GUARDED_BY(mutex);
  };
  {
    MutexLock lock(pipeline_->mutex());
    if (!files_.needs_index() && !op.database_in_use) return UniqueFd();
  }
  const auto outcome = std::make_shared<Outcome>();
  open_pool_.post([outcome, &context = context_, pipeline = pipeline_, in_use = op.database_in_use] {
    pipeline->open_index();
    // A use count of 1 means that the caller has timed out. An open wal-index would then block the unmount.
    if (MutexLock lock(pipeline->mutex()); context.stopping && outcome.use_count() == 1)
      pipeline->files().set_index(nullptr);
    UniqueFd locked = in_use ? WalKeeper(context, pipeline->database()).open_if_exclusive() : UniqueFd();
    MutexLock lock(outcome->mutex);
    outcome->locked = std::move(locked);
    outcome->arrived.notify_all();
  });
  const MonotonicTime deadline = deadline_in(kOpenWait);
  MutexLock lock(outcome->mutex);
  while (!outcome->locked && outcome->arrived.wait_until(outcome->mutex, deadline)) {
  }
  if (outcome->locked) return std::move(*outcome->locked);
  return make_error(Errc::busy,
                    fmt::format("cannot open its files while {} is being removed; try again", op.path));
}

int CapturedDatabase::run(const Op& op, FunctionRef<int()> perform) {
  if (op.kind == OpKind::open || op.kind == OpKind::create) return 0;
  // `mv X*` goes on to the WAL after the mount has failed its copy of X.
  if (op.kind == OpKind::unlink && op.file == FileKind::wal && leftover_wal_.has_failed_copy() &&
      files_.tracks_database())
    return EBUSY;
  const bool locks = !bypasses_commit_lock(op);
  // If the wal-index has to be opened, can_run_inline() has sent the operation to the pool.
  if (locks && op.kind != OpKind::fsync && op.kind != OpKind::unlink) pipeline_->open_index();
  Result<UniqueFd> locked = op.kind == OpKind::unlink ? open_during_unlink(op) : UniqueFd();
  if (locked.has_error()) return to_errno(locked.error());
  const Result<int> rc = op.parked && replaces_database(op) ? replace_database(op, perform)
                                                            : dispatch(op, perform, std::move(*locked));
  if (locks && context_.stopping.load(std::memory_order_relaxed)) release_mount_files();
  return rc.has_error() ? to_errno(rc.error()) : *rc;
}

// SQLite must not apply a leftover WAL to the file's successor.
Result<int> CapturedDatabase::replace_database(const Op& op, FunctionRef<int()> perform) {
  if (!leftover_wal_.exists()) return dispatch(op, perform);
  if (op.kind == OpKind::write) {  // the rest of the file stays
    if (leftover_wal_.is_backfilled()) TRY(leftover_wal_.discard());
    return dispatch(op, perform);
  }
  // An open WAL can hold the only copy of recent commits, and a move to another file system copies it after
  // this unlink. The mount sets that WAL aside when a successor appears (decision 0014).
  if (op.kind == OpKind::unlink && !context_.is_closed(name() + "-wal")) return dispatch(op, perform);
  TRY_ASSIGN(const int rc, dispatch(op, perform));
  if (rc == 0) TRY(leftover_wal_.discard());
  return rc;
}

Result<int> CapturedDatabase::dispatch(const Op& op, FunctionRef<int()> perform, UniqueFd locked) {
  switch (op.file) {
    case FileKind::database: {
      if (op.kind == OpKind::write || op.kind == OpKind::truncate) return write_database(op, perform);
      if (op.kind == OpKind::fsync) return sync_database(op, perform);
      if (op.kind != OpKind::unlink) return perform();
      pipeline_->expect_replacement(true);
      const int rc = perform();
      rc == 0 ? file_removed() : pipeline_->expect_replacement(false);
      return rc;
    }
    case FileKind::journal:
      if (op.kind != OpKind::unlink &&
          (context_.writers.has_file(op.path) ||
           (op.kind == OpKind::truncate && context_.is_closed(std::string(op.path)))))
        return change_side_file(perform);
      if (ends_journal(op)) return end_journal(op, perform);
      if (op.kind == OpKind::write) {
        if (pipeline_->uses_quorum() && storage::names_foreign_super_journal(context_.store, name(), op.data))
          return EIO;
        MutexLock lock(pipeline_->mutex());
        if (pipeline_->failed()) return EIO;
        pipeline_->begin_journal();
      }
      return perform();
    case FileKind::wal:
      if (op.kind == OpKind::fsync) return sync_wal(perform);
      if (op.kind == OpKind::truncate &&
          (context_.writers.has_file(op.path) || context_.is_closed(std::string(op.path))))
        return change_side_file(perform);
      if (op.kind == OpKind::truncate || op.kind == OpKind::unlink)
        return remove_wal(op, perform, std::move(locked));
      if (!op.own && context_.refuse_commits) return EIO;
      return pipeline_->uses_quorum() && !context_.writers.has_file(op.path)
                 ? quorum_.write_wal(op.offset, op.data, perform, op.is_fenced)
                 : perform();
    case FileKind::shm:
      if (op.kind != OpKind::unlink) return perform();
      return then_sync(pipeline_->remove_shm(perform));
    default:
      return perform();
  }
}

// A write or truncation of the journal or WAL by a program other than SQLite.
Result<int> CapturedDatabase::change_side_file(FunctionRef<int()> perform) {
  MutexLock lock(pipeline_->mutex());
  if (pipeline_->failed() || context_.refuse_commits) return EIO;
  pipeline_->mark_external_change();
  return perform();
}

// A client that uses POSIX locks holds the EXCLUSIVE lock now, because its write is waiting for this request.
void CapturedDatabase::identify_writer(const Op& op) {
  storage::MountAccess* access = context_.access.load();
  {
    MutexLock lock(pipeline_->mutex());
    if (access == nullptr || !classifier_.needs_identification(*pipeline_, op)) return;
  }
  const auto probe = access->open_for_locks(name(), O_RDONLY);
  const bool locks =
      probe.has_value() && is_write_locked(probe->get(), sqlite::kSharedFirst, sqlite::kSharedSize);
  MutexLock lock(pipeline_->mutex());
  classifier_.identify(op, locks);
}

Result<void> CapturedDatabase::finish_first_commit(const Op& op) {
  context_.writers.remove(op.handle);
  Result<void> outcome = quorum_.commit_unjournaled();
  MutexLock lock(pipeline_->mutex());
  clear_report();
  using FirstCommit = UnjournaledWriter::FirstCommit;
  if (UnjournaledWriter* writer = classifier_.last_unjournaled())
    writer->first_commit = outcome.has_value() ? FirstCommit::acknowledged : FirstCommit::refused;
  return outcome;
}

Result<int> CapturedDatabase::write_database(const Op& op, FunctionRef<int()> perform) {
  if (op.parked) identify_writer(op);
  const bool is_write = op.kind == OpKind::write;
  const std::uint64_t end = op.offset + op.data.size();
  bool captured = false;
  bool commits = false;
  int rc = 0;
  {
    MutexLock lock(pipeline_->mutex());
    if (pipeline_->failed()) return EIO;
    TRY(pipeline_->refresh_database_file());
    const Pos before = database_.pos();
    if (pipeline_->uses_quorum() && classifier_.ignores_journal(*pipeline_, op)) return needs_journal();
    const bool external = classifier_.is_external(*pipeline_, op);
    if (!external) TRY(pipeline_->before_backfill());
    TRY_ASSIGN(WriteFacts facts, classifier_.gather(*pipeline_, op, external));
    if (!is_write && !external && classify(op, facts) != Change::backfill) {
      TRY(pipeline_->capture_shrink(op.size));
      TRY_ASSIGN(facts, classifier_.gather(*pipeline_, op, external));
    }
    captured = database_.pos() != before;
    const Change change = classify(op, facts);
    switch (change) {
      case Change::backfill:
      case Change::trim:
        break;  // the log has this content already
      case Change::unjournaled:
      case Change::copy: {
        if (context_.refuse_commits) return EIO;  // I6
        TRY_ASSIGN(commits, before_unjournaled(op, facts));
        [[fallthrough]];
      }
      case Change::journaled:
        TRY(is_write ? pipeline_->before_write(op.offset, end)
                     : pipeline_->before_write(op.size, std::nullopt));
    }
    TRY(pipeline_->before_change(op.offset, op.data, op.write_only));
    rc = perform();
    durability_.file_changed();
    if (change == Change::backfill && is_write) {
      classifier_.note_backfill(op);
      start_writeback(op.data.size());
      TRY_ASSIGN(const bool differs, pipeline_->after_backfill(op.offset, end));
      captured |= differs;
    }
  }
  if (captured) scheduler_->schedule();
  if (commits && rc == 0) TRY(finish_first_commit(op));
  return rc;
}

// Returns true if the write ends a first commit, which must wait for its quorum.
Result<bool> CapturedDatabase::before_unjournaled(const Op& op, const WriteFacts& facts) {
  using Verdict = FirstCommitWrite;
  const bool needs_quorum = pipeline_->uses_quorum() && !facts.external;
  TRY_ASSIGN(const Verdict verdict,
             needs_quorum ? classifier_.judge_unjournaled(*pipeline_, op) : Verdict::proceed);
  if (verdict == Verdict::refuse) return needs_journal();
  TRY(pipeline_->mark_unjournaled());
  const bool foreign = facts.external || !can_be_backfill(op) || op.data.size() > database_.page_size();
  if (foreign) database_.renew_identity();
  if (facts.external && (facts.has_journal || facts.wal_has_frames)) pipeline_->mark_external_change();
  const UnjournaledWriter* writer = classifier_.unjournaled(op);
  const bool lockless = writer != nullptr && !writer->uses_locks;
  if (op.kind == OpKind::write && (facts.external || lockless)) context_.writers.add(op.handle, op.path);
  return verdict == Verdict::commit;
}

// A checkpoint ends with a sync, which is shorter if the disk starts writing earlier.
void CapturedDatabase::start_writeback(std::size_t bytes) {
  constexpr std::uint64_t kStepBytes = 1u << 20;
  bytes_since_writeback_ += bytes;
  if (bytes_since_writeback_ < kStepBytes) return;
  bytes_since_writeback_ = 0;
  // The call can block on a slow disk. Allowing one at a time leaves pool threads for captures.
  if (context_.writing_back->exchange(true)) return;
  const bool posted = context_.pool.post([busy = context_.writing_back, file = files_.database()] {
    file->start_writeback(0, 0);
    busy->store(false);
  });
  if (!posted) context_.writing_back->store(false);
}

Result<int> CapturedDatabase::sync_database(const Op& op, FunctionRef<int()> perform) {
  {
    MutexLock syncing(database_sync_mutex_);
    std::uint64_t covered = 0;
    {
      MutexLock lock(pipeline_->mutex());
      if (pipeline_->failed()) return EIO;
      covered = durability_.file_changes();
    }
    const int rc = perform();
    MutexLock lock(pipeline_->mutex());
    if (rc != 0) {
      pipeline_->fail_sync(errno_error("fsync of its database file " + files_.path(), rc));
      return rc;
    }
    durability_.file_synced(covered);
    // Without a journal, SQLite syncs the file only at the end of a transaction.
    // With `sync`, a write has ended the commit already, and a sync before that is in the middle of a copy.
    const bool ends_commit = classifier_.unjournaled(op) != nullptr && !pipeline_->uses_quorum();
    if (ends_commit && pipeline_->needs_rescan(Rescan::unjournaled) && !pipeline_->has_journal()) {
      context_.writers.remove(op.handle);
      const Result<void> captured =
          pipeline_->capture_unjournaled();  // after an error, capture_deferred() tries again
      if (captured.has_value()) clear_report();
      scheduler_->schedule();
    }
  }
  // Another program can sync the file in the middle of a transaction. If that sync missed the quorum,
  // commit_journal() would expect a rollback, and would let the writer's COMMIT pass without a quorum.
  if (pipeline_->uses_quorum() && (op.own || op.by_last_writer)) TRY(quorum_.commit_journal());
  return 0;
}

Result<int> CapturedDatabase::then_sync(Result<int> outcome) {
  if (pipeline_->is_sync_requested()) scheduler_->schedule();
  return outcome;
}

Result<int> CapturedDatabase::end_journal(const Op& op, FunctionRef<int()> perform) {
  has_ended_journal_ = true;
  if (pipeline_->uses_quorum()) TRY(quorum_.commit_journal());
  return then_sync(pipeline_->end_journal(op.kind == OpKind::unlink, perform));
}

// The change set stays held back until the database's own journal ends.
int CapturedDatabase::prepare_super_journal_commit(std::string_view super_journal) {
  if (!has_open_journal() || !storage::takes_part(context_.store, name(), super_journal)) return 0;
  Result<void> prepared;
  if (pipeline_->uses_quorum()) {
    prepared = quorum_.commit_journal();
  } else {
    MutexLock lock(pipeline_->mutex());
    if (pipeline_->failed() || context_.refuse_commits) return EIO;
    prepared = pipeline_->prepare_journal_commit();
  }
  return prepared.has_error() ? to_errno(prepared.error()) : 0;
}

// SQLite syncs the WAL before a checkpoint and, with synchronous=FULL, before publishing a commit. That
// satisfies I2, so capture does not sync those frames again.
Result<int> CapturedDatabase::sync_wal(FunctionRef<int()> perform) {
  const auto end = storage::last_commit_in_wal(files_, durability_.client_synced());
  MutexLock syncing(wal_sync_mutex_);
  if (pipeline_->failed()) return EIO;
  const int rc = perform();
  if (rc == 0 && end) durability_.set_client_synced(*end);
  if (rc != 0) {
    MutexLock lock(pipeline_->mutex());
    pipeline_->fail_sync(errno_error("fsync of its WAL " + files_.path("-wal"), rc));
  }
  return rc;
}

// Handles both unlink and truncate.
Result<int> CapturedDatabase::remove_wal(const Op& op, FunctionRef<int()> perform, UniqueFd locked) {
  const auto size = op.kind == OpKind::unlink ? std::nullopt : std::optional(op.size);
  const auto remove = [&](bool rollback) -> Result<int> {
    if (op.is_fenced()) return ESTALE;
    int rc = 0;
    if (rollback && locked) {
      TRY(wal_keeper_.replace(std::move(locked)));
    } else if (rollback && size == 0 && files_.liveness() == storage::Liveness::live) {
      TRY(wal_keeper_.reset());
    } else {
      rc = perform();
    }
    if (rc == 0 && !size) leftover_wal_.set_origin(LeftoverWal::Origin::unknown);
    return rc;
  };
  return then_sync(pipeline_->remove_wal(size, remove));
}

void CapturedDatabase::opened(const Op& op) {
  if (op.file == FileKind::database && !op.write_access && !op.own && context_.access.load() == nullptr &&
      context_.options.clients_connected)
    leftover_wal_.set_origin(LeftoverWal::Origin::node);  // the connection is older than this role
  if (op.file == FileKind::wal && op.write_access) leftover_wal_.opened_by_sqlite();
  // open(2) should not wait for the capture of a large transaction.
  if (op.file == FileKind::database && files_.tracks_database()) return;
  if ((op.file == FileKind::wal && files_.tracks_wal()) || (op.file == FileKind::shm && files_.tracks_shm()))
    return;
  MutexLock lock(pipeline_->mutex());
  if (op.file == FileKind::database && files_.database() == nullptr) (void)pipeline_->refresh_database_file();
  // The client may roll back a journal that was copied in before the file. A journal that is still active
  // when the WAL is opened has ended unobserved.
  const bool may_roll_back = op.file == FileKind::journal && op.kind == OpKind::open && op.write_access;
  if (pipeline_->has_journal() ? op.file == FileKind::wal && op.write_access
                               : may_roll_back && pipeline_->has_dirty_pages())
    pipeline_->distrust_journal();
  const bool connects = op.file == FileKind::shm && !op.own;
  if (op.file == FileKind::wal || connects) pipeline_->wal_opened(connects);
}

void CapturedDatabase::released(const Op& op) {
  // A client that died can leave a synced but unpublished commit, which the next writer overwrites.
  if (op.file == FileKind::wal) durability_.set_client_synced({});
  if (op.file == FileKind::database) (void)wal_keeper_.is_hidden();  // closes its descriptor if it can
}

void CapturedDatabase::file_replaced() {
  pipeline_->file_replaced();
  const Result<void> captured = scheduler_->capture_and_sync(false);  // the RENAME has not been answered yet
  if (captured.has_error()) LOG_WARN("{}: {}", name(), captured.error().message);
}

void CapturedDatabase::file_removed() {
  wal_keeper_.reveal();
  pipeline_->file_removed();
}

void CapturedDatabase::changed_externally() {
  // Overwriting a WAL fences its connections. If writers remain, as after touch(1), it was not overwritten.
  const storage::MountAccess* access = context_.access.load();
  if (access == nullptr || !access->has_writers(name()) || !access->has_writers(name() + "-wal"))
    leftover_wal_.set_origin(LeftoverWal::Origin::copied_in);
  MutexLock lock(pipeline_->mutex());
  pipeline_->mark_external_change();
}

// A client that connects meanwhile restores the same pages, and its writes wait for the commit lock.
Result<void> CapturedDatabase::roll_back_hot_journal() {
  {
    MutexLock lock(pipeline_->mutex());
    // A journal that was copied in, or found at the start, may belong to a file that is yet to arrive.
    if (!pipeline_->has_observed_journal() || leftover_wal_.origin() == LeftoverWal::Origin::copied_in)
      return {};
    if (pipeline_->failed() || !context_.is_closed(name())) return {};
    TRY(pipeline_->capture_if_unlocked(-1));  // the writer may have died just now
    if (!files_.has_rolled_back_view()) return {};
    TRY_ASSIGN(const auto journal, files_.open("-journal"));
    TRY_ASSIGN(const auto view,
               storage::rolled_back_view(context_.store, files_.path(), &pipeline_->database()));
    if (journal == nullptr || view == nullptr) return {};
    TRY(journal->sync_data());
    TRY_ASSIGN(const auto file, context_.store.fs().open(files_.path(), {.write = true}));
    TRY(view->write_to(*file));
  }
  if (storage::MountAccess* access = context_.access.load()) access->invalidate(name(), 0, 0);
  return {};
}

bool CapturedDatabase::capture_deferred(Caller caller) {
  {
    MutexLock lock(pipeline_->mutex());
    if (pipeline_->failed()) return true;
    if (!pipeline_->needs_rescan(Rescan::unjournaled)) {
      clear_report();
      if (!pipeline_->has_uncaptured_journal()) return true;
      if (!context_.is_closed(name() + "-journal")) return false;
    }
  }
  storage::MountAccess* access = context_.access.load();
  if (access == nullptr) return false;
  const auto probe = access->open_for_locks(name(), O_RDONLY);
  if (probe.has_error()) return probe.error().code == Errc::not_found;
  pipeline_->open_index();
  {
    MutexLock lock(pipeline_->mutex());
    if (pipeline_->failed()) return true;
    const Result<bool> captured =
        pipeline_->capture_if_unlocked(caller == Caller::hand_over ? -1 : probe->get());
    if (context_.stopping.load(std::memory_order_relaxed)) files_.set_index(nullptr);
    if (captured.has_error()) {
      scheduler_->note_outcome(captured.error());
      return false;
    }
    if (!*captured) {
      report_deferred(caller);
      return false;
    }
    clear_report();
  }
  pipeline_->request_sync();
  return scheduler_->capture_and_sync().has_value();
}

// A file that has never been a whole database has shown nothing to any reader. VACUUM INTO and cp can take
// minutes to fill one.
bool CapturedDatabase::is_incomplete_new_file() {
  const auto file = database_.deleted() ? files_.open("") : std::shared_ptr<File>();
  if (file.has_error() || *file == nullptr) return false;
  const auto format = sqlite::describe_database(**file, 0);
  return format.has_value() ? format->file_pages < format->claimed_pages
                            : format.error().code == Errc::corrupt;
}

Result<void> CapturedDatabase::capture_visible_commits() {
  if (pipeline_->health() == CapturePipeline::Health::rejected) return {};  // no client can open it
  if (const std::string fault = database_.fault(); !fault.empty())
    return make_error(Errc::io, "it has stopped: " + fault);
  // An open journal also defers the capture, but its transaction has not committed.
  if (!capture_deferred(Caller::timer) && needs_rescan(Rescan::unjournaled) && !is_incomplete_new_file())
    return make_error(Errc::unavailable, "it has writes that cannot be captured yet");
  if (pipeline_->health() == CapturePipeline::Health::renaming)
    return make_error(Errc::busy, "it is being renamed");
  if (scheduler_->poll()) TRY(scheduler_->capture_and_sync());
  // I14. An uploaded file that merely looks like a database has no commits, and must not fail any response.
  const storage::Unreplicated& reports = context_.store.unreplicated();
  if (!reports.differs_from_log(name()) || !(has_ended_journal_ || has_wal())) return {};
  return make_error(Errc::unsupported, "it is not replicated: " + reports.reason(name()));
}

// The timer of capture_deferred() captures a finished copy. After a rename it cannot open the file until the
// reply, but then the rescan of the replaced file covers the copy.
Result<void> CapturedDatabase::capture_for_quorum(TreeQuorum::Moment moment) {
  const bool has_copy = moment == TreeQuorum::Moment::before_change && needs_rescan(Rescan::unjournaled);
  TRY(scheduler_->capture_and_sync(false));
  if (!has_copy && !needs_rescan(Rescan::replaced)) return {};
  return make_error(Errc::busy, "a program is still writing " + name() + "; close the file first");
}

void CapturedDatabase::report_deferred(Caller caller) {
  constexpr auto kReportAfter = std::chrono::seconds(2);
  if (!pipeline_->needs_rescan(Rescan::unjournaled)) return;  // an open journal holds no commit
  if (!deferred_since_) deferred_since_ = monotonic_now();
  // The release of a finished copy can arrive after the request for the position.
  const bool at_once = caller == Caller::position && classifier_.last_unjournaled() != nullptr;
  if (!at_once && monotonic_now() - *deferred_since_ < kReportAfter) return;
  context_.store.unreplicated().report(name(), storage::Unreplicated::Cause::no_commit_point,
                                       "a process has written it without a journal and has not synced, "
                                       "unlocked or closed it since; let a copy "
                                       "finish, or use a journal on disk or synchronous=NORMAL");
}

void CapturedDatabase::clear_report() {
  if (!deferred_since_) return;
  deferred_since_.reset();
  context_.store.unreplicated().clear(name(), storage::Unreplicated::Cause::no_commit_point);
}

void CapturedDatabase::release_mount_files() {
  wal_keeper_.reveal();
  MutexLock lock(pipeline_->mutex());
  files_.set_index(nullptr);
}

Result<void> CapturedDatabase::close() {
  {
    MutexLock lock(pipeline_->mutex());
    TRY(pipeline_->check_health());
  }
  TRY(database_.sync());
  return database_.maintain(context_.store.options().retention, storage::Database::Checkpoint::now);
}

Result<void> CapturedDatabase::hand_over(bool in_use) {
  (void)capture_deferred(in_use ? Caller::timer : Caller::hand_over);
  TRY(pipeline_->begin_hand_over(in_use));
  TRY(scheduler_->capture_and_sync());
  TRY(pipeline_->end_hand_over());
  leftover_wal_.set_origin(LeftoverWal::Origin::unknown);  // the replica role takes the WAL over
  return close();
}

}  // namespace sluice::fuse
