#include "storage/capture/file_capture.h"

#include <fcntl.h>

#include "storage/backing_guard.h"
#include "storage/recovery/file_set.h"

namespace sluice::storage {
namespace {

// SQLite never empties a file, and writes whole pages, which the kernel may split at its own page boundaries.
bool can_be_backfill(const FileChange& change) {
  constexpr std::size_t kSmallestPage = 512;
  if (!change.is_write()) return change.offset != 0;
  return change.offset % kSmallestPage == 0 && change.data.size() % kSmallestPage == 0;
}

/// True for a write that a client's SQLite can have made.
bool is_client_page_write(const FileChange& change) {
  return change.is_write() && !change.write_only && !change.own;
}

Error needs_journal() {
  return make_error(Errc::io,
                    "its commits have to be acknowledged by other nodes (sync), which needs a "
                    "journal on disk: use journal_mode WAL, DELETE, TRUNCATE or PERSIST. To copy a "
                    "database into the mount, use cp, mv or `sluice db import`");
}

}  // namespace

// ---- telling writers apart ----

ChangeKind classify(const FileChange& change, const WriteFacts& facts) {
  if (facts.external) return ChangeKind::copy;
  if (facts.wal_has_frames && !facts.has_journal && can_be_backfill(change)) return ChangeKind::backfill;
  // If a commit shrinks the database, SQLite truncates the file after the journal has ended.
  const bool to_captured_size =
      !change.is_write() && change.offset != 0 && change.offset == facts.database_bytes;
  if (to_captured_size && !facts.has_dirty_pages) return ChangeKind::trim;
  return facts.has_journal ? ChangeKind::journaled : ChangeKind::unjournaled;
}

Result<WriteFacts> FileCapture::gather(const FileChange& change, bool external) {
  bool wal_has_frames = files_.wal() && pipeline_.wal_position().frame != 0;
  if (wal_has_frames && change.is_write() && change.offset == 0) {
    // The position stays when a WAL is emptied. Turso's engine then changes its mode by writing page 1
    // directly.
    TRY_ASSIGN(const std::uint64_t wal_size, files_.wal()->size());
    wal_has_frames = wal_size > sqlite::kWalHeaderSize;
  }
  return WriteFacts{external, wal_has_frames, pipeline_.has_journal(), pipeline_.has_dirty_pages(),
                    std::uint64_t{database_.page_count()} * database_.page_size()};
}

// A write to a database with a WAL is normally a checkpoint, which changes no content and needs no capture.
// If cp or dd passed for one, the replicas would never get its pages. SQLite opens the file read-write, and
// has the journal open during a rollback and the WAL during a checkpoint. Any other writer is therefore
// external, and capture compares the pages that it writes.
bool FileCapture::is_external(const FileChange& change) {
  if (change.write_only) return true;
  if (!change.is_write() && change.offset == 0 && context_.writers.has_file(database_.name())) return true;
  if (pipeline_.has_journal()) {
    const bool abandoned = files_.has_rolled_back_view() || pipeline_.rescans_.has(Rescan::replaced);
    return abandoned && context_.is_closed(database_.name() + "-journal");
  }
  if (change.is_write() && change.handle == checkpointer_) return false;
  return pipeline_.wal_.has_logged_frames() && context_.is_closed(database_.name() + "-wal") &&
         files_.liveness() != Liveness::live;
}

// True if the change can come from journal_mode MEMORY or OFF, while an earlier transaction's journal
// remains.
bool FileCapture::ignores_journal(const FileChange& change) {
  if (!is_client_page_write(change) || database_.deleted()) return false;
  // Readers do not count: SQLite has just checked whether the journal is hot, and closes arrive late.
  const MountAccess* const access = context_.access.load();
  return pipeline_.has_journal() && files_.wal() == nullptr && access != nullptr &&
         !access->has_writers(database_.name() + "-journal");
}

const FileCapture::UnjournaledWriter* FileCapture::writer_with(std::uint64_t handle) const {
  return writer_ && writer_->handle == handle ? &*writer_ : nullptr;
}

// True for the first write of a handle that has no journal.
bool FileCapture::needs_identification(const FileChange& change) {
  if (!is_client_page_write(change) || writer_with(change.handle) != nullptr) return false;
  if (pipeline_.has_journal() || pipeline_.wal_.has_logged_frames()) return false;
  return files_.wal() == nullptr || context_.is_closed(database_.name() + "-wal");
}

bool FileCapture::may_block(const FileChange* write) {
  if (!pipeline_.mutex_.try_lock()) return true;
  const bool may_end_first_commit = write != nullptr && is_client_page_write(*write) &&
                                    database_.page_count() == 0 && !pipeline_.has_journal();
  const bool blocks = files_.needs_index() || (write != nullptr && needs_identification(*write)) ||
                      (pipeline_.holds_all_commits() && may_end_first_commit);
  pipeline_.mutex_.unlock();
  return blocks;
}

// A client that uses POSIX locks holds the EXCLUSIVE lock now, because its write is waiting for this request.
void FileCapture::identify_writer(const FileChange& change) {
  MountAccess* const access = context_.access.load();
  if (MutexLock lock(pipeline_.mutex_); access == nullptr || !needs_identification(change)) return;
  const auto probe = access->open_for_locks(database_.name(), O_RDONLY);
  const bool uses_locks =
      probe.has_value() && is_write_locked(probe->get(), sqlite::kSharedFirst, kUnguardedSharedSize);
  MutexLock lock(pipeline_.mutex_);
  writer_ = UnjournaledWriter{change.handle, uses_locks};
}

// ---- writes and syncs ----

Result<int> FileCapture::change(const FileChange& change, FunctionRef<int()> perform) {
  const std::uint64_t end = change.offset + change.data.size();
  bool captured = false;
  bool commits = false;
  int rc = 0;
  {
    MutexLock lock(pipeline_.mutex_);
    if (pipeline_.failed()) return EIO;
    TRY(pipeline_.refresh_database_file());
    const Pos before = database_.pos();
    if (pipeline_.holds_all_commits() && ignores_journal(change)) return needs_journal();
    const bool external = is_external(change);
    if (!external) TRY(pipeline_.before_backfill());
    TRY_ASSIGN(WriteFacts facts, gather(change, external));
    if (!change.is_write() && !external && classify(change, facts) != ChangeKind::backfill) {
      TRY(pipeline_.journal_.capture_shrink(change.offset));
      TRY_ASSIGN(facts, gather(change, external));
    }
    captured = database_.pos() != before;
    const ChangeKind kind = classify(change, facts);
    switch (kind) {
      case ChangeKind::backfill:
      case ChangeKind::trim:
        break;  // the log has this content already
      case ChangeKind::unjournaled:
      case ChangeKind::copy: {
        if (context_.refuse_commits) return EIO;  // I6
        TRY_ASSIGN(commits, before_unjournaled(change, facts));
        [[fallthrough]];
      }
      case ChangeKind::journaled:
        TRY(pipeline_.journal_.before_write(change.offset,
                                            change.is_write() ? std::optional(end) : std::nullopt));
    }
    TRY(pipeline_.format_.before_change(change.is_write() ? change.offset : 0, change.data,
                                        change.write_only));
    rc = perform();
    pipeline_.durability().file_changed();
    if (kind == ChangeKind::backfill && change.is_write()) {
      checkpointer_ = change.handle;
      start_writeback(change.data.size());
      TRY_ASSIGN(const bool differs, pipeline_.wal_.check_backfill(change.offset, end));
      captured |= differs;
    }
  }
  if (captured) scheduler_.schedule();
  if (commits && rc == 0) TRY(finish_first_commit(change.handle));
  return rc;
}

// Returns true if the write ends a first commit, which must wait for its quorum.
Result<bool> FileCapture::before_unjournaled(const FileChange& change, const WriteFacts& facts) {
  const bool needs_quorum = pipeline_.holds_all_commits() && !facts.external;
  TRY_ASSIGN(const FirstCommitWrite verdict,
             needs_quorum ? judge_unjournaled(change) : FirstCommitWrite::proceed);
  if (verdict == FirstCommitWrite::refuse) return needs_journal();
  TRY(pipeline_.mark_unjournaled());
  const bool foreign =
      facts.external || !can_be_backfill(change) || change.data.size() > database_.page_size();
  if (foreign) database_.renew_identity();
  if (facts.external && (facts.has_journal || facts.wal_has_frames)) pipeline_.mark_external_change();
  const UnjournaledWriter* const writer = writer_with(change.handle);
  const bool lockless = writer != nullptr && !writer->uses_locks;
  if (change.is_write() && (facts.external || lockless))
    context_.writers.add(change.handle, database_.name());
  return verdict == FirstCommitWrite::commit;
}

// For a database whose commits need a quorum. Fails if the file cannot be read or its format is not
// replicated.
Result<FirstCommitWrite> FileCapture::judge_unjournaled(const FileChange& change) {
  using FirstCommit = UnjournaledWriter::FirstCommit;
  if (!change.is_write() && change.offset == 0 && writer_ && writer_->first_commit == FirstCommit::refused) {
    writer_.reset();  // SQLite is rolling that commit back
    return FirstCommitWrite::proceed;
  }
  if (const std::uint64_t bytes = std::uint64_t{database_.page_count()} * database_.page_size(); bytes != 0) {
    // A copied file can be longer than its header claims. No transaction consists only of such pages.
    const UnjournaledWriter* const writer = change.is_write() ? writer_with(change.handle) : nullptr;
    const bool extends_copy = writer != nullptr && !writer->uses_locks &&
                              writer->first_commit == FirstCommit::acknowledged && change.offset >= bytes;
    return extends_copy ? FirstCommitWrite::proceed : FirstCommitWrite::refuse;
  }
  if (!change.is_write()) return FirstCommitWrite::proceed;
  if (!pipeline_.has_dirty_pages()) TRY(pipeline_.format_.check_replicated());  // I14
  if (change.own) return FirstCommitWrite::proceed;
  TRY_ASSIGN(const FileHead head, files_.read_head());
  return judge_first_commit_write(change.offset, change.data, head.bytes(), head.file_size);
}

Result<void> FileCapture::finish_first_commit(std::uint64_t handle) {
  using FirstCommit = UnjournaledWriter::FirstCommit;
  context_.writers.remove(handle);
  Result<void> outcome = quorum_.commit_unjournaled();
  MutexLock lock(pipeline_.mutex_);
  clear_report();
  if (writer_) writer_->first_commit = outcome.has_value() ? FirstCommit::acknowledged : FirstCommit::refused;
  return outcome;
}

// A checkpoint ends with a sync, which is shorter if the disk starts writing earlier.
void FileCapture::start_writeback(std::size_t bytes) {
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

Result<int> FileCapture::sync(std::uint64_t handle, FunctionRef<int()> perform) {
  MutexLock syncing(sync_mutex_);
  std::uint64_t covered = 0;
  {
    MutexLock lock(pipeline_.mutex_);
    if (pipeline_.failed()) return EIO;
    covered = pipeline_.durability().file_changes();
  }
  const int rc = perform();
  MutexLock lock(pipeline_.mutex_);
  if (rc != 0) {
    pipeline_.fail_sync(errno_error("fsync of its database file " + files_.path(), rc));
    return rc;
  }
  pipeline_.durability().file_synced(covered);
  // Without a journal, SQLite syncs the file only at the end of a transaction.
  // If all commits wait, a write has ended the commit already, and a sync before that is in the middle of a
  // copy.
  const bool ends_commit = writer_with(handle) != nullptr && !pipeline_.holds_all_commits();
  if (ends_commit && pipeline_.rescans_.has(Rescan::unjournaled) && !pipeline_.has_journal()) {
    context_.writers.remove(handle);
    if (pipeline_.capture_unjournaled().has_value()) clear_report();  // otherwise capture_deferred() follows
    scheduler_.schedule();
  }
  return 0;
}

// ---- writes without a journal, and abandoned journals ----

FileCapture::Deferred FileCapture::find_deferred() {
  MutexLock lock(pipeline_.mutex_);
  if (pipeline_.failed()) return Deferred::nothing;
  if (pipeline_.rescans_.has(Rescan::unjournaled)) return Deferred::changes;
  clear_report();
  if (!pipeline_.has_uncaptured_journal()) return Deferred::nothing;
  return context_.is_closed(database_.name() + "-journal") ? Deferred::changes : Deferred::open_journal;
}

Result<bool> FileCapture::capture_deferred(int probe, bool reports_at_once) {
  MutexLock lock(pipeline_.mutex_);
  if (pipeline_.failed()) return true;
  Result<bool> captured = pipeline_.capture_if_unlocked(probe);
  if (context_.stopping.load(std::memory_order_relaxed)) files_.set_index(nullptr);
  // A finished cp can still look open, because its RELEASE arrives late. So only a writer that
  // identify_writer() has seen is reported at once.
  if (captured.has_value()) *captured ? clear_report() : report_deferred(reports_at_once && writer_);
  return captured;
}

void FileCapture::report_deferred(bool at_once) {
  constexpr auto kReportAfter = std::chrono::seconds(2);
  if (!pipeline_.rescans_.has(Rescan::unjournaled)) return;  // an open journal holds no commit
  if (!deferred_since_) deferred_since_ = monotonic_now();
  if (!at_once && monotonic_now() - *deferred_since_ < kReportAfter) return;
  context_.store.unreplicated().report(database_.name(), Unreplicated::Cause::no_commit_point,
                                       "a process has written it without a journal and has not synced, "
                                       "unlocked or closed it since; let a copy "
                                       "finish, or use a journal on disk or synchronous=NORMAL");
}

void FileCapture::clear_report() {
  if (std::exchange(deferred_since_, std::nullopt))
    context_.store.unreplicated().clear(database_.name(), Unreplicated::Cause::no_commit_point);
}

// A client that connects meanwhile restores the same pages, and its writes wait for the commit lock.
Result<bool> FileCapture::roll_back_hot_journal() {
  MutexLock lock(pipeline_.mutex_);
  // A journal that was found at the start may belong to a file that is yet to arrive.
  if (!pipeline_.has_journal() || pipeline_.journal_.is_hot()) return false;
  if (pipeline_.failed() || !context_.is_closed(database_.name())) return false;
  TRY(pipeline_.capture_if_unlocked(-1));  // the writer may have died just now
  if (!files_.has_rolled_back_view()) return false;
  TRY_ASSIGN(const auto journal, files_.open("-journal"));
  TRY_ASSIGN(const auto view, rolled_back_view(context_.store, files_.path(), &database_));
  if (journal == nullptr || view == nullptr) return false;
  TRY(journal->sync_data());
  TRY_ASSIGN(const auto file, context_.store.fs().open(files_.path(), {.write = true}));
  const BackingGuard::OwnWrite own(&context_.store.guard(), file->fd());
  TRY(view->write_to(*file));
  return true;
}

}  // namespace sluice::storage
