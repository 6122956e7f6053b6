#include "fuse/capture/captured_database.h"

#include <fcntl.h>

#include <cerrno>

#include "base/log.h"
#include "storage/sqlite/database_format.h"
#include "storage/sqlite/journal.h"

namespace sluice::fuse {
namespace {

// Tells a checkpoint from cp, dd or truncate. SQLite never empties a file, and writes
// whole pages, which the kernel may split at its own page boundaries.
bool can_be_backfill(const Op& op) {
  constexpr std::size_t kSmallestPage = 512;
  if (op.kind == OpKind::truncate) return op.size != 0;
  return op.offset % kSmallestPage == 0 && op.data.size() % kSmallestPage == 0;
}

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
  return pipeline_->journal().has_uncommitted_pages();
}

bool CapturedDatabase::needs_rescan(Rescan reason) {
  MutexLock lock(pipeline_->mutex());
  return pipeline_->rescans().has(reason) && !pipeline_->failed();
}

bool CapturedDatabase::waits_for_quorum(const Op& op) {
  if (!pipeline_->uses_quorum()) return false;
  if (op.file == FileKind::journal) return ends_journal(op);
  if (op.file == FileKind::database) return op.kind == OpKind::fsync;
  if (op.file != FileKind::wal || op.kind != OpKind::write) return false;
  const auto frame = quorum_.commit_frame(op);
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
  WriterClassifier& classifier = pipeline_->classifier();
  const bool blocks = files_.needs_index() || classifier.needs_identification(op) ||
                      (pipeline_->uses_quorum() && classifier.may_bound_first_commit(op));
  pipeline_->mutex().unlock();
  return !blocks;
}

int CapturedDatabase::to_errno(const Error& error) const {
  if (error.code == Errc::no_space) return ENOSPC;
  if (error.code == Errc::read_only) return EROFS;
  LOG_WARN("{}: refused an operation: {}", name(), error.message);
  return EIO;
}

int CapturedDatabase::run(const Op& op, FunctionRef<int()> perform) {
  if (op.kind == OpKind::open || op.kind == OpKind::create) return 0;
  const bool locks = !bypasses_commit_lock(op);
  // If the wal-index has to be opened, can_run_inline() has sent the operation to the pool.
  if (locks && op.kind != OpKind::fsync) pipeline_->open_index();
  const Result<int> rc =
      op.parked && replaces_database(op) ? replace_database(op, perform) : dispatch(op, perform);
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

Result<int> CapturedDatabase::dispatch(const Op& op, FunctionRef<int()> perform) {
  switch (op.file) {
    case FileKind::database: {
      if (op.kind == OpKind::write || op.kind == OpKind::truncate) return write_database(op, perform);
      if (op.kind == OpKind::fsync) return sync_database(op, perform);
      if (op.kind != OpKind::unlink) return perform();
      expect_replacement(true);
      const int rc = perform();
      rc == 0 ? file_removed() : expect_replacement(false);
      return rc;
    }
    case FileKind::journal:
      if (op.kind != OpKind::unlink &&
          (context_.writers.has_file(op.path) ||
           (op.kind == OpKind::truncate && context_.is_closed(std::string(op.path)))))
        return change_side_file(perform);
      if (ends_journal(op)) return end_journal(op, perform);
      if (op.kind == OpKind::write) {
        MutexLock lock(pipeline_->mutex());
        if (pipeline_->failed()) return EIO;
        pipeline_->journal().begin();
      }
      return perform();
    case FileKind::wal:
      if (op.kind == OpKind::fsync) return sync_wal(perform);
      if (op.kind == OpKind::truncate &&
          (context_.writers.has_file(op.path) || context_.is_closed(std::string(op.path))))
        return change_side_file(perform);
      if (op.kind == OpKind::truncate || op.kind == OpKind::unlink) return remove_wal(op, perform);
      if (!op.own && context_.refuse_commits) return EIO;
      return pipeline_->uses_quorum() && !context_.writers.has_file(op.path) ? quorum_.write_wal(op, perform)
                                                                             : perform();
    case FileKind::shm:
      return op.kind == OpKind::unlink ? remove_shm(perform) : perform();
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
    if (access == nullptr || !pipeline_->classifier().needs_identification(op)) return;
  }
  const auto probe = access->open_for_locks(name(), O_RDONLY);
  const bool locks =
      probe.has_value() && is_write_locked(probe->get(), sqlite::kSharedFirst, sqlite::kSharedSize);
  MutexLock lock(pipeline_->mutex());
  pipeline_->classifier().identify(op, locks);
}

Result<void> CapturedDatabase::finish_first_commit(const Op& op) {
  context_.writers.remove(op.handle);
  Result<void> outcome = quorum_.commit_unjournaled();
  MutexLock lock(pipeline_->mutex());
  clear_report();
  if (UnjournaledWriter* writer = pipeline_->classifier().last_unjournaled())
    writer->end_first_commit(outcome.has_value());
  return outcome;
}

Result<int> CapturedDatabase::write_database(const Op& op, FunctionRef<int()> perform) {
  if (op.parked) identify_writer(op);
  const bool is_write = op.kind == OpKind::write;
  bool captured = false;
  bool commits = false;
  int rc = 0;
  {
    MutexLock lock(pipeline_->mutex());
    if (pipeline_->failed()) return EIO;
    JournalCapture& journal = pipeline_->journal();
    WriterClassifier& classifier = pipeline_->classifier();
    // An empty file is not yet a database, so capture is not told when another file replaces it.
    if (files_.database() == nullptr || (database_.page_count() == 0 && !journal.dirty().any())) {
      TRY_ASSIGN(auto file, files_.open(""));
      files_.set_database(std::move(file));
      durability_.ancestors_changed();
    }
    const Pos before = database_.pos();
    const bool external = classifier.is_external(op);
    if (!external) {
      if (pipeline_->rescans().has(Rescan::replaced))
        TRY(pipeline_->capture([](WalCapture&, JournalCapture&) { return Result<void>(); }));
      TRY(pipeline_->gate(Trigger::backfill));
    }
    bool wal_has_frames = files_.wal() && pipeline_->wal().cursor().position().frame != 0;
    if (wal_has_frames && is_write && op.offset == 0) {
      // The cursor stays when a WAL is emptied. Turso's engine then changes its mode by writing page 1
      // directly.
      TRY_ASSIGN(const std::uint64_t wal_size, files_.wal()->size());
      wal_has_frames = wal_size > sqlite::kWalHeaderSize;
    }
    const bool backfill = !external && wal_has_frames && !journal.is_active() && can_be_backfill(op);
    if (!is_write && !backfill && !external) TRY(journal.capture_shrink(op.size));
    captured = database_.pos() != before;
    // If a commit shrinks the database, SQLite truncates the file after the journal has ended.
    const std::uint64_t size = std::uint64_t{database_.page_count()} * database_.page_size();
    const bool trims = !is_write && !external && op.size != 0 && op.size == size && !journal.dirty().any();
    if (!backfill && !trims) {
      if (external || !journal.is_active()) {
        if (context_.refuse_commits) return EIO;
        if (pipeline_->uses_quorum() && !external) {
          TRY_ASSIGN(const UnjournaledWriter::Verdict verdict, classifier.judge_unjournaled(op));
          if (verdict == UnjournaledWriter::Verdict::refuse)
            return make_error(Errc::io,
                              "its commits have to be acknowledged by other nodes (sync), which needs a "
                              "journal on disk: use journal_mode WAL, DELETE, TRUNCATE or PERSIST");
          commits = verdict == UnjournaledWriter::Verdict::commit;
        }
        TRY(pipeline_->mark_unjournaled());
        const bool foreign = external || !can_be_backfill(op) || op.data.size() > database_.page_size();
        if (foreign) database_.renew_identity();
        if (external && (journal.is_active() || wal_has_frames)) pipeline_->mark_external_change();
        const UnjournaledWriter* writer = classifier.unjournaled(op);
        const bool lockless = writer != nullptr && !writer->uses_locks();
        if (is_write && (external || lockless)) context_.writers.add(op.handle, op.path);
      }
      TRY(is_write ? journal.before_write(op.offset, op.offset + op.data.size())
                   : journal.before_write(op.size, std::nullopt));
    }
    TRY(pipeline_->format().before_change(op));
    rc = perform();
    durability_.file_changed();
    if (backfill && is_write) {
      classifier.note_backfill(op);
      start_writeback(op.data.size());
      TRY_ASSIGN(const bool differs, pipeline_->wal().check_backfill(op.offset, op.offset + op.data.size()));
      captured |= differs;
    }
  }
  if (captured) scheduler_->schedule();
  if (commits && rc == 0) TRY(finish_first_commit(op));
  return rc;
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
  bool commits = false;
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
    const UnjournaledWriter* writer = pipeline_->classifier().unjournaled(op);
    if (writer != nullptr && pipeline_->rescans().has(Rescan::unjournaled) &&
        !pipeline_->journal().is_active()) {
      context_.writers.remove(op.handle);
      const Result<void> captured =
          pipeline_->capture_unjournaled();  // after an error, capture_deferred() tries again
      if (captured.has_value()) clear_report();
      scheduler_->schedule();
      commits = writer->first_commit() == UnjournaledWriter::FirstCommit::writing;
    }
  }
  if (commits) TRY(finish_first_commit(op));
  if (pipeline_->uses_quorum()) TRY(quorum_.commit_journal());
  return 0;
}

// The change set is durable before the committing operation, and leaves the node after it. If the operation
// fails or this process dies first, SQLite rolls back, and the next change set reverts this one.
Result<int> CapturedDatabase::end_journal(const Op& op, FunctionRef<int()> perform) {
  if (pipeline_->uses_quorum()) TRY(quorum_.commit_journal());
  {
    MutexLock lock(pipeline_->mutex());
    if (pipeline_->failed()) return EIO;
    const CapturePipeline::Acknowledged& acknowledged = pipeline_->acknowledged();
    // capture_deferred() has reverted the commit since the quorum acknowledged it. This can happen only to a
    // client without POSIX locks.
    if (pipeline_->uses_quorum() && files_.has_rolled_back_view() && pipeline_->journal().dirty().any() &&
        !pipeline_->journal().is_hot() && !acknowledged.rolling_back)
      return EIO;
    const bool logged = pipeline_->uses_quorum() && acknowledged.file_changes == durability_.file_changes();
    if (pipeline_->journal().dirty().any() && !logged) {
      // A transaction that the quorum refused is already in the log, so its rollback looks like a change.
      if (context_.refuse_commits && !acknowledged.rolling_back) {
        const auto changes = pipeline_->journal().has_changes();
        if (changes.has_error() || *changes) return EIO;  // SQLite rolls back and ends the journal again
      }
      TRY(pipeline_->prepare_journal_commit());
    }
    if (const int rc = perform(); rc != 0) return rc;
    op.kind == OpKind::unlink ? durability_.names_changed() : durability_.journal_ended();
    if (!finish_transaction()) return 0;
  }
  scheduler_->schedule();
  return 0;
}

// The content of the database file is committed. Returns true if a change set was held back until now.
bool CapturedDatabase::finish_transaction() {
  pipeline_->journal().finish();
  pipeline_->acknowledged().rolling_back = false;
  pipeline_->acknowledged().pos = database_.pos();
  if (!database_.log().release_hold()) return false;
  scheduler_->request_sync();
  return true;
}

// The change set stays held back until the database's own journal ends.
int CapturedDatabase::prepare_super_journal_commit(std::string_view super_journal) {
  if (!has_open_journal()) return 0;
  {
    const auto journal = files_.open("-journal");
    if (journal.has_error() || *journal == nullptr) return 0;
    const auto named = sqlite::read_super_journal_name(**journal);
    // The journal records the path that the client sees. The base name is random enough to identify the file.
    const auto base = [](std::string_view path) { return path.substr(path.rfind('/') + 1); };
    if (named.has_error() || !named->has_value() || base(**named) != base(super_journal)) return 0;
  }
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
  const auto end = last_commit_in_wal(files_, durability_.client_synced());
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
Result<int> CapturedDatabase::remove_wal(const Op& op, FunctionRef<int()> perform) {
  const bool unlinks = op.kind == OpKind::unlink;
  UniqueFd locked = op.database_in_use ? wal_keeper_.open_if_exclusive() : UniqueFd();
  int rc = 0;
  {
    MutexLock lock(pipeline_->mutex());
    if (pipeline_->failed()) return EIO;
    const Pos before = database_.pos();
    TRY(pipeline_->gate(Trigger::gate));
    if (!unlinks && op.size == 0) pipeline_->wal().note_backfilled();
    const bool loses_frames = unlinks && !pipeline_->wal().is_backfilled();
    if (loses_frames) pipeline_->persist_rescan(true);  // in case this process dies before it logs the loss
    TRY_ASSIGN(const bool rollback, may_be_in_rollback_mode());
    if (rollback && locked) {
      TRY(wal_keeper_.replace(std::move(locked)));
    } else if (rollback && !unlinks && op.size == 0 && files_.liveness() == Liveness::live) {
      TRY(wal_keeper_.reset());
    } else {
      rc = perform();
    }
    if (rc == 0 && unlinks) {
      leftover_wal_.set_origin(LeftoverWal::Origin::unknown);
      if (const Result<void> logged = pipeline_->wal().wal_removed(); logged.has_error()) {
        defer_rescan();
        LOG_WARN("{}: {}", name(), logged.error().message);
      }
    }
    if (database_.pos() == before && !pipeline_->rescans().has(Rescan::replaced) && !loses_frames) return rc;
    if (unlinks) durability_.captured_from_file();  // any change set after the gate came from the file
  }
  scheduler_->schedule();
  return rc;
}

Result<bool> CapturedDatabase::may_be_in_rollback_mode() {
  if (database_.deleted() || pipeline_->rescans().has(Rescan::unreadable)) return false;
  TRY_ASSIGN(const FormatTracker::Traits file, pipeline_->format().traits());
  return file.may_use_journal();
}

Result<int> CapturedDatabase::remove_shm(FunctionRef<int()> perform) {
  int rc = 0;
  {
    MutexLock lock(pipeline_->mutex());
    if (pipeline_->failed()) return EIO;
    const Pos before = database_.pos();
    TRY(pipeline_->gate(Trigger::gate));
    pipeline_->wal().note_backfilled();
    const bool live = files_.liveness() == Liveness::live;
    rc = perform();
    if (rc == 0) files_.set_shm_state(live ? ShmState::closing : ShmState::absent);
    if (database_.pos() == before) return rc;
  }
  scheduler_->schedule();
  return rc;
}

void CapturedDatabase::opened(const Op& op) {
  if (op.file == FileKind::database && !op.write_access && !op.own && context_.access.load() == nullptr &&
      context_.options.clients_connected)
    leftover_wal_.set_origin(LeftoverWal::Origin::node);  // the connection is older than this role
  if (op.file == FileKind::wal && op.write_access) leftover_wal_.opened_by_sqlite();
  if (files_.is_tracked(op.file)) return;  // open(2) should not wait for the capture of a large transaction
  MutexLock lock(pipeline_->mutex());
  if (op.file == FileKind::database && files_.database() == nullptr) {
    if (const auto file = files_.open(""); file.has_value()) files_.set_database(*file);
    durability_.ancestors_changed();
  }
  // The client may roll back a journal that was copied in before the file. A journal that is still active
  // when the WAL is opened has ended unobserved.
  const JournalCapture& journal = pipeline_->journal();
  const bool may_roll_back = op.file == FileKind::journal && op.kind == OpKind::open && op.write_access;
  if (journal.is_active() ? op.file == FileKind::wal && op.write_access
                          : may_roll_back && journal.dirty().any())
    pipeline_->rescans().set(Rescan::replaced);
  const bool connects = op.file == FileKind::shm && !op.own;
  if (op.file != FileKind::wal && !connects) return;
  if (files_.database() == nullptr) {  // I3: a WAL without its database file has no content
    if (const auto file = files_.open(""); file.has_value() && *file == nullptr) return;
  }
  files_.cancel_closing();
  if (files_.wal() == nullptr) {
    if (const auto wal = files_.open("-wal"); wal.has_value()) pipeline_->wal().set_wal(*wal);
    durability_.names_changed();
  }
  if (connects && files_.shm_state() != ShmState::present) files_.set_shm_state(ShmState::present);
}

void CapturedDatabase::released(const Op& op) {
  // A client that died can leave a synced but unpublished commit, which the next writer overwrites.
  if (op.file == FileKind::wal) durability_.set_client_synced({});
  if (op.file == FileKind::database) (void)wal_keeper_.is_hidden();  // closes its descriptor if it can
}

void CapturedDatabase::defer_rescan() {
  pipeline_->rescans().set(Rescan::replaced);
  pipeline_->persist_rescan();
}

void CapturedDatabase::expect_replacement(bool expected) {
  MutexLock lock(pipeline_->mutex());
  const bool replacing = expected && database_.page_count() != 0;  // the next start rescans a new one anyway
  pipeline_->rescans().set(Rescan::replacing, replacing);
  if (replacing) pipeline_->persist_rescan();
}

void CapturedDatabase::file_replaced() {
  const Result<void> reopened = pipeline_->open_files();
  {
    MutexLock lock(pipeline_->mutex());
    pipeline_->wal().forget();
    finish_transaction();
    pipeline_->rescans().set(Rescan::replaced);
    pipeline_->rescans().clear(Rescan::replacing);
    if (context_.writers.has_database(name())) pipeline_->mark_external_change();
    if (reopened.has_error()) LOG_WARN("{}: {}", name(), reopened.error().message);
  }
  const Result<void> captured = scheduler_->capture_and_sync(false);  // the RENAME has not been answered yet
  if (captured.has_error()) LOG_WARN("{}: {}", name(), captured.error().message);
}

void CapturedDatabase::adopt() {
  if (const Result<void> opened = pipeline_->open_files(); opened.has_error())
    LOG_WARN("{}: {}", name(), opened.error().message);
  MutexLock lock(pipeline_->mutex());
  pipeline_->rescans().set(Rescan::replaced);
}

bool CapturedDatabase::disconnected() {
  MutexLock lock(pipeline_->mutex());
  files_.set_shm_state(ShmState::absent);
  if (files_.database() == nullptr) return false;
  const auto size = files_.database()->size();
  if (size.has_value() && *size == 0 && pipeline_->rescans().has(Rescan::unjournaled)) {
    // cp has emptied the file and is about to open it again. A rescan in between would log a deletion.
    pipeline_->wal().set_wal(nullptr);
    pipeline_->wal().forget();
    pipeline_->journal().finish();
    pipeline_->journal().mark_all_dirty();
    pipeline_->rescans().clear(Rescan::replaced);
    durability_.names_changed();
    return false;
  }
  if (files_.wal() == nullptr) return false;
  if (const auto wal = files_.open("-wal");
      wal.has_value() && *wal == nullptr) {  // the mount has set it aside
    pipeline_->wal().set_wal(nullptr);
    pipeline_->wal().forget();
    durability_.names_changed();
    defer_rescan();
  }
  return true;
}

void CapturedDatabase::file_removed() {
  wal_keeper_.reveal();
  {
    MutexLock lock(pipeline_->mutex());
    pipeline_->wal().set_wal(nullptr);
    files_.set_shm_state(ShmState::absent);
    pipeline_->wal().forget();
    files_.set_database(nullptr);
    durability_.names_changed();
    pipeline_->rescans().clear(Rescan::replacing);
    const Result<void> logged = pipeline_->capture_deletion();
    finish_transaction();  // an uncommitted change set is released together with the deletion
    if (logged.has_error()) {
      defer_rescan();
      LOG_ERROR("{}: deleted, but that could not be recorded yet: {}", name(), logged.error().message);
      return;
    }
  }
  (void)pipeline_->make_durable();
}

void CapturedDatabase::changed_externally() {
  leftover_wal_.set_origin(LeftoverWal::Origin::copied_in);
  MutexLock lock(pipeline_->mutex());
  pipeline_->mark_external_change();
}

bool CapturedDatabase::capture_deferred(Caller caller) {
  {
    MutexLock lock(pipeline_->mutex());
    if (pipeline_->failed()) return true;
    if (!pipeline_->rescans().has(Rescan::unjournaled)) {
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
    const Result<bool> captured = capture_if_unlocked(caller == Caller::hand_over ? -1 : probe->get());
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
  scheduler_->request_sync();
  return scheduler_->capture_and_sync().has_value();
}

// Returns false if a writer may be in the middle of a change. Every write to the file needs the commit lock,
// so a client that takes its lock after the test waits for the capture instead of getting SQLITE_BUSY.
Result<bool> CapturedDatabase::capture_if_unlocked(int probe) {
  if (pipeline_->rescans().has(Rescan::unjournaled)) {
    if (context_.writers.has_database(name())) return false;
    const bool written = pipeline_->journal().dirty().any() && !pipeline_->journal().is_active();
    if (written && is_write_locked(probe, sqlite::kSharedFirst, sqlite::kSharedSize)) return false;
    TRY(pipeline_->capture_unjournaled());
    pipeline_->rescans().clear(Rescan::unjournaled);
    context_.counters.unjournaled.fetch_add(1, std::memory_order_relaxed);
  }
  if (!pipeline_->has_uncaptured_journal()) return true;
  // SQLite keeps its journal open until it commits, whatever kind of locks it uses.
  if (!context_.is_closed(name() + "-journal") || is_write_locked(probe, sqlite::kReservedByte, 1))
    return false;
  TRY(pipeline_->capture_through_journal());
  return true;
}

void CapturedDatabase::report_deferred(Caller caller) {
  constexpr auto kReportAfter = std::chrono::seconds(2);
  if (!pipeline_->rescans().has(Rescan::unjournaled)) return;  // an open journal holds no commit
  if (!deferred_since_) deferred_since_ = monotonic_now();
  // The release of a finished copy can arrive after the request for the position.
  const bool at_once = caller == Caller::position && pipeline_->classifier().last_unjournaled() != nullptr;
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

void CapturedDatabase::reject(const Error& error, bool rescan) {
  MutexLock lock(pipeline_->mutex());
  if (rescan) defer_rescan();
  pipeline_->fail(error, CapturePipeline::Health::rejected);
}

void CapturedDatabase::release_mount_files() {
  wal_keeper_.reveal();
  MutexLock lock(pipeline_->mutex());
  files_.set_index(nullptr);
}

Result<void> CapturedDatabase::capture_at_stop() {
  TRY(pipeline_->open_files());
  MutexLock lock(pipeline_->mutex());
  TRY(pipeline_->check_health());
  files_.set_shm_state(ShmState::absent);  // the next start fences any orphan that still holds the -shm
  TRY(pipeline_->capture([](WalCapture& wal, JournalCapture& journal) {
    // Unlike a gate, Trigger::tail leaves unsalted frames for the next start to repair.
    return journal.is_active() ? Result<void>() : wal.capture(Trigger::tail);
  }));
  if (pipeline_->rescans().has(Rescan::unjournaled)) TRY(pipeline_->capture_unjournaled());
  pipeline_->rescans().clear(Rescan::unjournaled);
  // The clean-stop record must stay true after a power loss, so both files have to be synced.
  durability_.file_changed();
  durability_.captured_from_file();
  durability_.reset_wal();
  return {};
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
  {
    MutexLock lock(pipeline_->mutex());
    // The mount refuses writes by now, so an open journal transaction can only be rolled back.
    if (pipeline_->has_uncaptured_journal()) TRY(pipeline_->capture_through_journal());
    files_.cancel_closing();  // the conversion to a replica keeps every commit in the WAL
    if (!in_use) pipeline_->wal().exclude_writers();
  }
  TRY(scheduler_->capture_and_sync());
  {
    MutexLock lock(pipeline_->mutex());
    if (pipeline_->wal().is_ahead_of_readers() || pipeline_->wal().pending().blocks_writer())
      return make_error(Errc::busy, "a commit may still be published");
    files_.set_index(nullptr);
    (void)database_.log().release_hold();
    if (pipeline_->rescans().has_uncaptured_writes())
      return make_error(Errc::busy, "it is still being written");
    if (pipeline_->rescans().has(Rescan::unreadable) && !database_.deleted())
      return make_error(Errc::unsupported, "its file is not replicated");
  }
  leftover_wal_.set_origin(LeftoverWal::Origin::unknown);  // the replica role takes the WAL over
  return close();
}

}  // namespace sluice::fuse
