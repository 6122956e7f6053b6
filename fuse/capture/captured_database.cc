#include "fuse/capture/captured_database.h"

#include <fcntl.h>

#include <cerrno>

#include "base/log.h"
#include "storage/sqlite/database_format.h"
#include "storage/tree/super_journal.h"

namespace sluice::fuse {
namespace {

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

storage::FileChange change_of(const Op& op) {
  return {op.kind == OpKind::write ? op.offset : op.size, op.data, op.handle, op.write_only, op.own};
}

}  // namespace

bool CapturedDatabase::reads_mount() const {
  return context_.plain.load(std::memory_order_relaxed) && files_.shm_state() == ShmState::present;
}

bool CapturedDatabase::waits_for_quorum(const Op& op) {
  if (!pipeline_->uses_quorum()) return false;
  if (op.file == FileKind::journal && journal_end_waits() && ends_journal(op)) return true;
  if (!pipeline_->holds_all_commits()) return op.kind == OpKind::fsync;
  if (op.file == FileKind::database) return op.kind == OpKind::fsync;
  if (op.file != FileKind::wal || op.kind != OpKind::write) return false;
  const auto frame = quorum_.commit_frame(op.offset, op.data);
  return frame.has_error() || *frame != 0;
}

bool CapturedDatabase::can_run_inline(const Op& op) {
  if (op.database_in_use || waits_for_quorum(op)) return false;
  if (bypasses_commit_lock(op)) return true;
  if (reads_mount()) return false;
  if (op.file == FileKind::database && op.kind == OpKind::unlink) return false;
  if (replaces_database(op) && files_.share_wal() != nullptr) return false;
  const storage::FileChange change = change_of(op);
  return !file_.may_block(op.file == FileKind::database && op.kind == OpKind::write ? &change : nullptr);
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
    Mutex mutex{"CapturedDatabase.outcome"};
    CondVar arrived;
    std::optional<UniqueFd> locked GUARDED_BY(mutex);
  };
  if (!state().needs_index && !op.database_in_use) return UniqueFd();
  const auto outcome = std::make_shared<Outcome>();
  open_pool_.post([outcome, &context = context_, pipeline = pipeline_, in_use = op.database_in_use] {
    pipeline->open_index();
    // A use count of 1 means that the caller has timed out. An open wal-index would then block the unmount.
    if (context.stopping && outcome.use_count() == 1) pipeline->close_index();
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
  // `mv X*` goes on to the WAL after the mount has failed its copy of X.
  if (op.kind == OpKind::unlink && op.file == FileKind::wal && leftover_wal_.has_failed_copy() &&
      files_.tracks_database())
    return EBUSY;
  const bool locks = !bypasses_commit_lock(op);
  // If the wal-index has to be opened, can_run_inline() has sent the operation to the pool.
  if (locks && op.kind != OpKind::fsync && op.kind != OpKind::unlink) pipeline_->open_index();
  Result<UniqueFd> locked = op.kind == OpKind::unlink ? open_during_unlink(op) : UniqueFd();
  if (locked.has_error()) return to_errno(locked.error());
  const bool commits = op.parked && op.file == FileKind::wal && pipeline_->uses_quorum();
  if (commits) ++commits_;
  const Result<int> rc = op.parked && replaces_database(op) ? replace_database(op, perform)
                                                            : dispatch(op, perform, std::move(*locked));
  if (commits) --commits_;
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
  // this unlink. The mount sets that WAL aside when a successor appears (docs/internals/identity.md).
  if (op.kind == OpKind::unlink && !context_.is_closed(name() + "-wal")) return dispatch(op, perform);
  TRY_ASSIGN(const int rc, dispatch(op, perform));
  if (rc == 0) TRY(leftover_wal_.discard());
  return rc;
}

Result<int> CapturedDatabase::dispatch(const Op& op, FunctionRef<int()> perform, UniqueFd locked) {
  switch (op.file) {
    case FileKind::database: {
      if (op.kind == OpKind::write && op.parked) file_.identify_writer(change_of(op));
      if (op.kind == OpKind::write || op.kind == OpKind::truncate)
        return file_.change(change_of(op), perform);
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
        return pipeline_->run_external_change(perform);
      if (ends_journal(op)) return end_journal(op, perform);
      if (op.kind == OpKind::write) {
        if (pipeline_->holds_all_commits() &&
            storage::names_foreign_super_journal(context_.store, name(), op.data))
          return EIO;
        if (!pipeline_->begin_journal()) return EIO;
      }
      return perform();
    case FileKind::wal:
      if (op.kind == OpKind::fsync) return sync_wal(op, perform);
      if (op.kind == OpKind::truncate &&
          (context_.writers.has_file(op.path) || context_.is_closed(std::string(op.path))))
        return pipeline_->run_external_change(perform);
      if (op.kind == OpKind::truncate || op.kind == OpKind::unlink)
        return remove_wal(op, perform, std::move(locked));
      if (!op.own && context_.refuse_commits) return EIO;
      return pipeline_->holds_all_commits() && !context_.writers.has_file(op.path)
                 ? quorum_.write_wal(op.offset, op.data, perform, op.is_fenced)
                 : perform();
    case FileKind::shm:
      if (op.kind != OpKind::unlink) return perform();
      return then_sync(pipeline_->remove_shm(perform));
    default:
      return perform();
  }
}

Result<int> CapturedDatabase::sync_database(const Op& op, FunctionRef<int()> perform) {
  // A sync that the kernel sends again after a hot restart must wait too. So neither of these two depends on
  // what this process has seen of the transaction's writes.
  const bool has_journal = state().has_open_journal;
  const bool lacks_journal =
      waits_only_at_sync() && op.write_access && !op.own && !has_journal && files_.share_wal() == nullptr;
  if (has_journal && waits_only_at_sync()) is_journal_commit_synced_ = true;
  TRY_ASSIGN(const int rc, file_.sync(op.handle, perform));
  if (rc != 0) return rc;
  if (lacks_journal) TRY(quorum_.await_logged(storage::QuorumCommit::Patience::until_timeout));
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
  if (journal_end_waits()) TRY(quorum_.commit_journal());
  is_journal_commit_synced_ = false;
  return then_sync(pipeline_->end_journal(op.kind == OpKind::unlink, perform));
}

// The change set stays held back until the database's own journal ends.
int CapturedDatabase::prepare_super_journal_commit(std::string_view super_journal) {
  if (!state().has_open_journal || !storage::takes_part(context_.store, name(), super_journal)) return 0;
  if (journal_end_waits()) {
    const Result<void> committed = quorum_.commit_journal();
    return committed.has_error() ? to_errno(committed.error()) : 0;
  }
  const Result<int> prepared = pipeline_->prepare_journal_commit();
  return prepared.has_error() ? to_errno(prepared.error()) : *prepared;
}

// SQLite syncs the WAL before a checkpoint and, with synchronous=FULL, before publishing a commit. That
// satisfies I2, so capture does not sync those frames again. In both cases, SQLite promises that the commits
// survive a power failure, so they must also survive a failover.
Result<int> CapturedDatabase::sync_wal(const Op& op, FunctionRef<int()> perform) {
  using Patience = storage::QuorumCommit::Patience;
  const auto end = storage::last_commit_in_wal(files_, durability_.client_synced());
  const bool waits = waits_only_at_sync() && op.write_access && !op.own && (!end || end->frame != 0);
  if (waits) TRY(quorum_.capture_for_sync(end.value_or(sqlite::WalPosition())));
  {
    MutexLock syncing(wal_sync_mutex_);
    if (pipeline_->failed()) return EIO;
    if (const int rc = perform(); rc != 0) {
      pipeline_->stop_after_failed_sync(errno_error("fsync of its WAL " + files_.path("-wal"), rc));
      return rc;
    }
    if (end) durability_.set_client_synced(*end);
  }
  if (!waits) return 0;
  // Only a shared wal-index shows capture that SQLite has abandoned a commit whose frames are complete.
  // Without one, the sync must therefore not fail for as long as this node stays the primary.
  auto patience = Patience::until_role_ends;
  if (const auto index = files_.share_wal_and_index().second;
      files_.tracks_shm() && index && index->liveness() == storage::Liveness::live)
    patience = Patience::until_timeout;
  const Result<void> confirmed = quorum_.await_logged(patience);
  if (confirmed.has_value()) return 0;
  durability_.set_client_synced({});  // SQLite will overwrite the frames of this commit
  return confirmed.error();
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
  using WalOpen = CapturePipeline::WalOpen;
  if (op.file == FileKind::database && !files_.tracks_database()) pipeline_->file_opened();
  if (op.file == FileKind::journal && op.kind == OpKind::open && op.write_access)
    pipeline_->journal_reopened();
  if (op.file == FileKind::wal && !files_.tracks_wal())
    pipeline_->wal_opened(op.write_access ? WalOpen::write_wal : WalOpen::read_wal);
  if (op.file == FileKind::shm && !op.own && !files_.tracks_shm()) pipeline_->wal_opened(WalOpen::index);
}

void CapturedDatabase::released(const Op& op) {
  // A client that died can leave a synced but unpublished commit, which the next writer overwrites.
  if (op.file == FileKind::wal) durability_.set_client_synced({});
  if (op.file == FileKind::wal) pipeline_->wal_seal().renew();
  if (op.file == FileKind::database) wal_keeper_.is_hidden();  // closes its descriptor if it can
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
  // If clients still write the database and its WAL, the program has only opened the WAL, not overwritten it.
  const storage::MountAccess* access = context_.access.load();
  if (access == nullptr || !access->has_writers(name()) || !access->has_writers(name() + "-wal"))
    leftover_wal_.set_origin(LeftoverWal::Origin::copied_in);
  pipeline_->note_external_change();
}

Result<bool> CapturedDatabase::roll_back_hot_journal() {
  // A journal that was copied in may belong to a file that is yet to arrive.
  if (leftover_wal_.origin() == LeftoverWal::Origin::copied_in) return false;
  TRY_ASSIGN(const bool has_written, file_.roll_back_hot_journal());
  storage::MountAccess* const access = context_.access.load();
  if (has_written && access != nullptr) access->invalidate(name(), 0, 0);
  return has_written;
}

bool CapturedDatabase::capture_deferred(Caller caller) {
  using Deferred = storage::FileCapture::Deferred;
  if (const Deferred found = file_.find_deferred(); found != Deferred::changes)
    return found == Deferred::nothing;
  storage::MountAccess* access = context_.access.load();
  if (access == nullptr) return false;
  const auto probe = access->open_for_locks(name(), O_RDONLY);
  if (probe.has_error()) return probe.error().code == Errc::not_found;
  pipeline_->open_index();
  const Result<bool> captured =
      file_.capture_deferred(caller == Caller::hand_over ? -1 : probe->get(), caller == Caller::position);
  if (captured.has_error()) scheduler_->note_outcome(captured.error());
  if (captured.has_error() || !*captured) return false;
  if (pipeline_->failed()) return true;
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

// Nothing has committed while page 1 is unchanged, or if the writer is a tool such as cp. Without a journal
// and a sync, a commit is captured only once the database is unlocked. That never happens in exclusive mode,
// so the wait ends when the status reports the database as not replicated.
bool CapturedDatabase::may_show_unjournaled_commit() {
  return state().has_dirty_header && !context_.writers.has_database(name()) &&
         !context_.store.unreplicated().has(name(), storage::Unreplicated::Cause::no_commit_point);
}

Result<void> CapturedDatabase::capture_visible_commits() {
  if (pipeline_->health() == CapturePipeline::Health::rejected) return {};  // no client can open it
  if (const std::string fault = database_.fault(); !fault.empty())
    return make_error(Errc::io, "it has stopped: " + fault);
  // An open journal also defers the capture, but its transaction has not committed.
  if (!capture_deferred(Caller::timer) && state().has_unjournaled_writes && !is_incomplete_new_file())
    return make_error(
        may_show_unjournaled_commit() ? Errc::unavailable : Errc::in_use,
        "a program has written it without a journal, and has not synced, unlocked or closed it");
  if (pipeline_->health() == CapturePipeline::Health::renaming)
    return make_error(Errc::busy, "it is being renamed");
  if (pipeline_->may_have_work()) TRY(scheduler_->capture_and_sync());
  // I14. An uploaded file that merely looks like a database has no commits, and must not fail any response.
  const storage::Unreplicated& reports = context_.store.unreplicated();
  if (!reports.differs_from_log(name()) || !(has_ended_journal_ || state().has_wal)) return {};
  return make_error(Errc::unsupported, "it is not replicated: " + reports.reason(name()));
}

// The timer of capture_deferred() captures a finished copy. After a rename it cannot open the file until the
// reply, but then the rescan of the replaced file covers the copy.
Result<void> CapturedDatabase::capture_for_quorum(TreeQuorum::Moment moment) {
  const bool has_copy = moment == TreeQuorum::Moment::before_change && state().has_unjournaled_writes;
  TRY(scheduler_->capture_and_sync(false));
  if (!has_copy && !state().is_replaced) return {};
  return make_error(Errc::busy, "a program is still writing " + name() + "; close the file first");
}

void CapturedDatabase::release_mount_files() {
  wal_keeper_.reveal();
  pipeline_->close_index();
}

Result<void> CapturedDatabase::close() {
  TRY(pipeline_->check_backing_files());
  TRY(pipeline_->check_health());
  TRY(database_.sync());
  return database_.maintain(context_.store.options().retention, storage::Database::Checkpoint::now);
}

Result<void> CapturedDatabase::hand_over(bool in_use) {
  capture_deferred(in_use ? Caller::timer : Caller::hand_over);
  TRY(pipeline_->begin_hand_over(in_use));
  TRY(scheduler_->capture_and_sync());
  TRY(pipeline_->end_hand_over());
  leftover_wal_.set_origin(LeftoverWal::Origin::unknown);  // the replica role takes the WAL over
  return close();
}

}  // namespace sluice::fuse
