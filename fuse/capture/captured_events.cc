// CapturedDatabase: files coming and going, the tail, writes without a journal, start-up.
#include <fcntl.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <random>
#include <utility>

#include "base/log.h"
#include "fuse/capture/captured_database.h"
#include "storage/mount_access.h"
#include "storage/sqlite/database_header.h"
#include "storage/sqlite/freelist.h"
#include "storage/sqlite/journal.h"

namespace sluice::fuse {

void CapturedDatabase::opened(const Op& op) {
  if (wal_.expects(op.file))
    return;  // without the lock: open(2) waits, and the capture of a large transaction has it for long
  MutexLock lock(database_->commit_mutex());
  if (op.file == FileKind::wal || (op.file == FileKind::shm && !op.own)) wal_.begin_again();
  if (op.file == FileKind::database && file_ == nullptr) {
    auto file = open_backing("");
    if (file.has_value()) file_ = *file;
    wal_.set_database_file(file_);
    ++changes_.ancestors;
  } else if (op.file == FileKind::wal && !wal_.has_wal()) {
    auto wal = open_backing("-wal");
    if (wal.has_value()) wal_.set_wal(*wal);
    ++changes_.names;
  } else if (op.file == FileKind::shm && !op.own) {
    if (!wal_.has_wal()) {
      auto wal = open_backing("-wal");
      if (wal.has_value()) wal_.set_wal(*wal);
      ++changes_.names;
    }
    if (!wal_.shm_present()) {
      ++shm_generation_;
      wal_.set_shm_present(true);
    }
  }
}

void CapturedDatabase::released(const Op& op) {
  if (op.file != FileKind::wal) return;
  // A process that died may leave a commit behind that was synced but never published and will be
  // overwritten.
  set_durable_end({});
}

bool CapturedDatabase::has_unpublished() {
  if (!database_->commit_mutex().try_lock()) return true;
  const bool found = !failed_ && wal_.has_frames_ahead();
  database_->commit_mutex().unlock();
  return found;
}

bool CapturedDatabase::poll() {
  if (!database_->commit_mutex().try_lock()) return true;
  const auto pending = wal_.pending();
  const bool behind = database_->log().synced() < database_->pos().txid;
  const bool found = needs_reconcile_ || behind || pending.has_error() || *pending;
  const bool failed = failed_;
  constexpr unsigned kLookAhead = 4;  // one poll in so many: two more reads of a file
  const bool ahead = !found && ++polls_ % kLookAhead == 0 && wal_.has_wal() && wal_.shm_view() != nullptr &&
                     !packing_ahead_.load(std::memory_order_relaxed) &&
                     ahead_.worth_it(*wal_.wal_file(), wal_.position());
  database_->commit_mutex().unlock();
  return (found || ahead) && !failed;
}

// A large transaction is being written: while its writer goes on, part of what its capture will need is done.
void CapturedDatabase::pack_ahead() {
  if (packing_ahead_.exchange(true)) return;
  std::shared_ptr<File> wal;
  std::shared_ptr<const ShmView> shm;
  sqlite::WalPosition captured;
  {
    MutexLock lock(database_->commit_mutex());
    wal = wal_.wal_file();
    shm = wal_.shm_view();
    captured = wal_.position();
  }
  const auto before = shm != nullptr ? shm->read() : Result<IndexState>(IndexState{});
  if (wal != nullptr && before.has_value() && before->state == sqlite::HeaderState::valid) {
    constexpr int kLookEvery = 8;
    int frames = 0;
    ahead_.prepare(*wal, captured, [&] {
      if (++frames % kLookEvery != 0) return true;
      if (context_.stopping.load(std::memory_order_relaxed)) return false;
      const auto now = shm->read();
      return now.has_value() && now->header.mx_frame == before->header.mx_frame &&
             now->header.salts == before->header.salts;
    });
  }
  packing_ahead_.store(false);
}

Result<void> CapturedDatabase::capture_and_sync(bool may_open) {
  Result<Captured> captured = capture_committed(may_open);
  Result<void> outcome = captured.has_error() ? Result<void>(captured.error()) : Result<void>();
  if (captured.has_value() && captured->behind) outcome = sync_captured();
  note_outcome(outcome);
  return outcome;
}

// While one thread waits for the disk the next one captures; a third would only wait, too, and be missed by
// other databases.
void CapturedDatabase::capture_round() {
  capture_turn_.begin();
  const Result<Captured> captured = capture_committed(true);
  if (captured.has_error()) note_outcome(captured.error());
  if (capture_turn_.end()) post_round(capture_turn_, &CapturedDatabase::capture_round);
  if (captured.has_error()) return;
  if (!captured->behind) {
    note_outcome({});
    pack_ahead();
  } else if (sync_turn_.ask()) {
    sync_round();
  }
}

void CapturedDatabase::sync_round() {
  sync_turn_.begin();
  note_outcome(sync_captured());
  if (sync_turn_.end()) post_round(sync_turn_, &CapturedDatabase::sync_round);
}

Result<CapturedDatabase::Captured> CapturedDatabase::capture_committed(bool may_open) {
  if (may_open) ensure_shm_view();
  MutexLock lock(database_->commit_mutex());
  if (failed_) return make_error(Errc::io, failure_);
  const Pos before = database_->pos();
  TRY(remembering([this]() NO_THREAD_SAFETY_ANALYSIS -> Result<void> {
    TRY(capture_replaced());
    return wal_.capture(Reason::tail);
  }));
  if (context_.stopping.load(std::memory_order_relaxed)) wal_.set_shm(nullptr);
  if (database_->pos() != before && !journal_active_ && !wal_.has_unpublished())
    gate_.settled = database_->pos();  // others see it already
  return Captured{std::exchange(shippable_, false) || database_->log().synced() < database_->pos().txid ||
                  marker_is_over()};
}

Result<void> CapturedDatabase::sync_captured() {
  TRY(make_durable());
  {
    MutexLock lock(database_->commit_mutex());
    const std::uint64_t bytes = database_->log().size_bytes();
    const bool grown = bytes - maintained_at_ >= context_.store.options().database.checkpoint_bytes;
    if (++captures_ % 256 != 0 && !grown)
      return {};  // what is not checkpointed is read again at the next start
    maintained_at_ = bytes;
  }
  return database_->maintain(context_.store.options().retention, storage::Database::Checkpoint::if_due);
}

Result<void> CapturedDatabase::capture_at_stop() {
  TRY(open_files());
  MutexLock lock(database_->commit_mutex());
  if (failed_) return make_error(Errc::io, failure_);
  // An orphan that outlived the mount may still hold the -shm: the start-up check deals with it.
  wal_.set_shm_present(false);
  TRY(remembering([this]() NO_THREAD_SAFETY_ANALYSIS -> Result<void> {
    TRY(capture_replaced());
    // Frames that a recovery would lose stay as they are: the next start can write them again.
    return journal_active_ ? Result<void>() : wal_.capture(Reason::tail);
  }));
  if (unjournaled_ && !journal_active_) {
    TRY(capture_unannounced());
    dirty_.clear();
    unjournaled_ = false;
  }
  // The note of a clean stop vouches for the files, also after a loss of power.
  ++file_changes_;
  file_captured_ = true;
  durable_captured_ = {};
  set_durable_end({});
  return {};
}

Result<void> CapturedDatabase::end() {
  {
    MutexLock lock(database_->commit_mutex());
    if (failed_) return make_error(Errc::io, failure_);
  }
  TRY(database_->sync());  // replicas are told
  return database_->maintain(context_.store.options().retention, storage::Database::Checkpoint::now);
}

Result<void> CapturedDatabase::read_page(Pgno pgno, ByteSpan out) NO_THREAD_SAFETY_ANALYSIS {
  if (dirty_.any() && dirty_.contains(pgno)) {
    return make_error(Errc::busy,
                      fmt::format("{}: page {} belongs to an open transaction", name(), pgno.value()));
  }
  return wal_.read_page(pgno, out);
}

// Writes that no journal announces leave no trace on disk that they are not captured yet: the marker is that
// trace, on disk before they are.
Result<void> CapturedDatabase::mark_unjournaled() {
  TRY(put_marker());
  unjournaled_ = true;
  warn_unprotected();
  return {};
}

// Once a database, and not for a file that is just being copied in.
void CapturedDatabase::warn_unprotected() {
  if (database_->page_count() == 0) return;
  const bool news = database_->set_warning(
      "written without a journal that protects it (journal_mode MEMORY or OFF, or a program that is not "
      "SQLite): a crash in the "
      "middle of such a write can damage it");
  if (news) LOG_WARN("{}: {}", name(), database_->warning());
}

bool CapturedDatabase::unjournaled_pending() {
  MutexLock lock(database_->commit_mutex());
  return unjournaled_ && !failed_;
}

// Sluice puts a WAL beside a database in rollback mode (docs/decisions/0001, 0011), and what is committed
// through that may leave the change counter as it is. Whoever has the database open since before and was idle
// sees by the counter alone that his pages are old. SQLite removes a WAL while it has the database for
// itself: nobody looks at the counter just now.
Result<void> CapturedDatabase::renew_change_counter() NO_THREAD_SAFETY_ANALYSIS {
  if (file_ == nullptr || journal_active_ || needs_reconcile_ || database_->page_count() == 0 ||
      context_.refuse_commits)
    return {};
  std::array<std::byte, sqlite::kDatabaseHeaderSize> bytes{};
  TRY_ASSIGN(const std::size_t n, file_->read_at(0, bytes));
  const auto header = sqlite::parse_database_header(ByteView(bytes).first(n));
  if (header.has_error() || header->is_wal()) return {};
  TRY(put_marker());  // as for what no journal announces; if it cannot be captured now, it is later
  unjournaled_ = true;
  TRY(remember_old(0, bytes.size()));
  sqlite::renew_change_counter(bytes, std::random_device()());
  TRY_ASSIGN(const auto file, context_.store.fs().open(context_.store.backing_path(name()), {.write = true}));
  ++file_changes_;
  TRY(file->write_at(0, bytes));
  if (capture_rollback().has_error()) return {};
  dirty_.clear();
  unjournaled_ = false;
  return {};
}

// With a WAL beside it the file is not what the database is.
Result<void> CapturedDatabase::capture_unannounced() NO_THREAD_SAFETY_ANALYSIS {
  if (!wal_.has_wal()) return capture_rollback();
  return reconcile("its file was written without a journal, beside a WAL");
}

// A file that is no database is left alone: SQLite says so to whoever opens it, and once it is one again all
// of it is compared.
Result<void> CapturedDatabase::reconcile(std::string_view why) NO_THREAD_SAFETY_ANALYSIS {
  Result<void> compared = wal_.reconcile(why);
  file_unreadable_ = compared.has_error() && compared.error().code == Errc::unsupported;
  if (file_unreadable_) {
    LOG_WARN("{}; replicas stay at {}", compared.error().message, database_->pos());
    return {};
  }
  file_captured_ = true;
  return compared;
}

void CapturedDatabase::refuse(const Error& error) {
  MutexLock lock(database_->commit_mutex());
  refused_ = true;
  (void)fail(error);
}

// A SHARED lock keeps SQLite's writers out while the pages are read (journal_mode MEMORY and OFF have no
// commit event).
bool CapturedDatabase::capture_unjournaled() {
  storage::MountAccess* access = context_.access.load();
  if (access == nullptr) return false;
  auto fd = access->open(name(), O_RDONLY);
  if (fd.has_error()) return fd.error().code == Errc::not_found;
  if (storage::ofd_lock(fd->get(), F_RDLCK, sqlite::kPendingByte, 1).has_error()) return false;
  if (storage::ofd_lock(fd->get(), F_RDLCK, sqlite::kSharedFirst, sqlite::kSharedSize).has_error())
    return false;
  {
    MutexLock lock(database_->commit_mutex());
    if (!unjournaled_ || failed_) return true;
    if (journal_active_) return false;
    const Result<void> captured = capture_unannounced();
    note_outcome(captured);
    if (captured.has_error()) return false;
    context_.counters.unjournaled.fetch_add(1, std::memory_order_relaxed);
    dirty_.clear();
    unjournaled_ = false;
  }
  return !make_durable().has_error();
}

bool CapturedDatabase::journal_names(const std::string& super_journal) {
  {
    MutexLock lock(database_->commit_mutex());
    if (!journal_active_ || !dirty_.any()) return false;
  }
  const auto journal = open_backing("-journal");
  if (journal.has_error() || *journal == nullptr) return false;
  const auto named = sqlite::read_super_journal_name(**journal);
  if (named.has_error() || !named->has_value()) return false;
  // The journal has the path as the application's mount shows it; the base name is unique enough (it has
  // random digits).
  const std::string& path = **named;
  return path.substr(path.rfind('/') + 1) == super_journal.substr(super_journal.rfind('/') + 1);
}

// Held until the journal's own removal: the transaction commits with the super-journal's.
int CapturedDatabase::capture_for_super_journal() {
  if (gate_.on) {
    const Result<void> counts = acknowledge_journal();
    return counts.has_error() ? to_errno(counts.error()) : 0;
  }
  MutexLock lock(database_->commit_mutex());
  if (failed_ || context_.refuse_commits) return EIO;
  database_->log().hold(database_->pos().txid.next());
  const Result<void> captured = capture_rollback();
  if (captured.has_error()) return to_errno(captured.error());
  const Result<void> flushed = flush_log();
  return flushed.has_error() ? to_errno(flushed.error()) : 0;
}

bool CapturedDatabase::journal_open() {
  MutexLock lock(database_->commit_mutex());
  return journal_active_ && dirty_.any();
}

bool CapturedDatabase::abandoned_journal() {
  storage::MountAccess* access = context_.access.load();
  if (access == nullptr || !journal_open()) return false;
  const auto fd = access->open(name(), O_RDWR);
  if (fd.has_error()) return false;
  const auto reserved = storage::ofd_is_locked(fd->get(), sqlite::kReservedByte, 1);
  return reserved.has_value() && !*reserved && journal_open();
}

// The transaction may be half written, or committed by a super-journal that is gone: its pages are compared
// at the next event.
Result<void> CapturedDatabase::look_at_journal(const File& journal) NO_THREAD_SAFETY_ANALYSIS {
  TRY_ASSIGN(const bool content, sqlite::journal_has_content(journal));
  if (!content) return {};
  const auto mark = [this](Pgno pgno) { dirty_.add(pgno.value(), pgno.value()); };
  const auto summary = sqlite::scan_journal(journal, mark);
  if (summary.has_error() && summary.error().code == Errc::not_found) return {};
  journal_active_ = true;
  hot_journal_ = true;
  if (summary.has_error()) {
    LOG_WARN("{}; the whole database is compared when the journal is gone", summary.error().message);
    dirty_.add_all();
    return {};
  }
  TRY_ASSIGN(const std::uint64_t size, file_->size());
  const std::uint32_t page_size =
      database_->page_size() != 0 ? database_->page_size() : summary->first.page_size;
  const auto pages = static_cast<std::uint32_t>(size / page_size);
  dirty_.add(1, 1);
  if (pages > summary->first.original_pages) dirty_.add(summary->first.original_pages + 1, pages);
  const auto free = sqlite::visit_free_leaves_before(*file_, journal, mark);
  if (free.has_error()) {
    LOG_WARN("{}; the whole database is compared when its journal is gone", free.error().message);
    dirty_.add_all();
  }
  return {};
}

// Nothing is captured before the tail runs: only the live wal-index tells which frames are committed, and it
// can be asked once the mount serves. Until opened() says that somebody has the -shm open it is not there
// (docs/ARCHITECTURE.md, "Start and stop").
void CapturedDatabase::recover_connected(bool marked) NO_THREAD_SAFETY_ANALYSIS {
  wal_.set_shm_present(false);
  if (marked) {
    unjournaled_ = true;
    dirty_.add_all();
  } else if (database_->page_count() == 0) {
    needs_reconcile_ = true;
  }
}

Result<void> CapturedDatabase::recover(std::string_view rescan_reason) {
  const bool connected = context_.options.clients_connected;
  TRY_ASSIGN(const bool sync_failed, context_.store.markers().exists(storage::Marker::sync_failed, name()));
  if (sync_failed && connected)
    return make_error(Errc::io, "a sync of its files failed; stop the node and start it again");
  if (sync_failed) {
    LOG_WARN("{}: a sync of its files failed in an earlier run; writing and comparing all of them", name());
    const Result<void> rewritten = rewrite_after_failed_sync();
    if (rewritten.has_error())
      return with_context("its files cannot be written after a failed sync", rewritten.error());
    rescan_reason = "a sync of its files failed in an earlier run";
  }
  TRY(open_files());
  TRY_ASSIGN(const std::shared_ptr<File> journal, open_backing("-journal"));
  TRY_ASSIGN(const bool marked, context_.store.markers().exists(storage::Marker::rescan, name()));
  {
    MutexLock lock(database_->commit_mutex());
    marker_on_disk_ = marked;
    if (file_ == nullptr) {
      TRY(record_deletion());
    } else {
      if (journal != nullptr) TRY(look_at_journal(*journal));
      wal_.resume(database_->wal_position());
      if (journal_active_) {
        // The last change set may be of this very transaction, which is about to be rolled back.
        database_->log().hold(database_->pos().txid);
        if (rescan_reason.empty() && !marked) return {};
        dirty_.add_all();
        return mark_unjournaled();  // until that comparison has been made
      }
      if (connected) {
        recover_connected(marked);
        return {};
      }
      const Result<void> compared =
          compare_or_capture(marked ? "not all of it had been captured when the node ended" : rescan_reason);
      if (compared.has_error()) remember_comparison();
      TRY(compared);
    }
  }
  TRY(open_files());
  {
    // Until somebody opens the -shm through this mount nobody is connected: OrphanFence has seen to the
    // mounts before.
    MutexLock lock(database_->commit_mutex());
    wal_.set_shm_present(false);
    gate_.settled = database_->pos();
  }
  if (!sync_failed) return {};  // all_captured() does it, for all databases together
  TRY(make_durable());
  return context_.store.markers().remove(storage::Marker::sync_failed, name());
}

Result<void> CapturedDatabase::compare_or_capture(std::string_view rescan_reason) NO_THREAD_SAFETY_ANALYSIS {
  if (database_->page_count() == 0) rescan_reason = "it is new here";
  // Whatever the last run left of the -shm: nobody is connected now.
  wal_.set_shm_present(false);
  TRY(rescan_reason.empty() ? wal_.capture(Reason::tail) : wal_.look_for_unsalted());
  TRY_ASSIGN(const bool whole, repair_wal());
  if (!whole && rescan_reason.empty())
    rescan_reason = "its WAL has frames without checksums and is not what was captured";
  if (!rescan_reason.empty()) return reconcile(rescan_reason);
  TRY_ASSIGN(const FileSummary file, summarise(file_.get()));
  if (!file.is_database && file.size != 0) {
    file_unreadable_ = true;
    LOG_WARN("{}: the file is no SQLite database any more; replicas stay at {}", name(), database_->pos());
  }
  return {};
}

bool CapturedDatabase::has_wal() {
  MutexLock lock(database_->commit_mutex());
  return wal_.has_wal();
}

bool CapturedDatabase::is_durable() {
  MutexLock lock(database_->commit_mutex());
  if (failed_ || hot_journal_) return true;
  const bool names = changes_synced_.names == changes_.names &&
                     changes_synced_.ancestors == changes_.ancestors &&
                     changes_synced_.journal_ends == changes_.journal_ends;
  return wal_durable() && !file_captured_ && names && !marker_is_over() &&
         database_->log().synced() >= database_->pos().txid;
}

Result<void> CapturedDatabase::all_captured(bool everything_synced) {
  if (!everything_synced) return make_durable();
  MutexLock lock(database_->commit_mutex());
  if (failed_) return make_error(Errc::io, failure_);
  durable_captured_ = wal_.logged_position();
  file_changes_synced_ = file_changes_;
  file_captured_ = false;
  changes_synced_ = changes_;
  database_->log().note_durable(database_->pos().txid);
  return marker_is_over() ? drop_marker() : Result<void>();
}

}  // namespace sluice::fuse
