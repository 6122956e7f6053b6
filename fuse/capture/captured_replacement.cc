// A name that gets another file, or loses the one it had: the two contents have nothing in common but the
// name, so they are compared as a whole, now or, where that fails, as soon as it can be done.
#include "base/log.h"
#include "fuse/capture/captured_database.h"

namespace sluice::fuse {

int CapturedDatabase::remove_database(FunctionRef<int()> perform) {
  const int rc = perform();
  if (rc == 0) content_removed();
  return rc;
}

Result<void> CapturedDatabase::record_deletion() NO_THREAD_SAFETY_ANALYSIS {
  if (database_->page_count() == 0) return {};
  const auto none = [](Pgno) -> Result<ByteView> {
    return make_error(Errc::internal, "a deletion has no pages");
  };
  const storage::CommitInput input{database_->page_size(), 0, {}, none, none, {}};
  TRY(database_->commit(input, context_.options.epoch, context_.store.node_id()));
  return {};
}

void CapturedDatabase::content_removed() {
  {
    MutexLock lock(database_->commit_mutex());
    wal_.set_wal(nullptr);
    wal_.set_shm_present(false);
    ++shm_generation_;
    wal_.forget();
    file_ = nullptr;
    wal_.set_database_file(nullptr);
    ++changes_.names;
    const Result<void> recorded =
        record_deletion();  // a transaction that it had not committed leaves together with this
    settle_journal();
    if (recorded.has_error()) {
      needs_reconcile_ = true;
      remember_comparison();
      LOG_ERROR("{}: deleted, but that could not be recorded yet: {}", name(), recorded.error().message);
      return;
    }
  }
  (void)make_durable();
}

// The name has another file, or none, and that could not be captured then (a full disk). It comes before what
// changes now: a change set of that alone would lead to a content that never was.
Result<void> CapturedDatabase::capture_replaced() NO_THREAD_SAFETY_ANALYSIS {
  if (!needs_reconcile_) return {};
  if (file_ == nullptr) {
    TRY(record_deletion());
  } else if (journal_active_) {
    dirty_.add_all();  // its end captures them
    wal_.comparison_made();
  } else {
    TRY(reconcile("its file was replaced"));
  }
  needs_reconcile_ = false;
  return {};
}

// A comparison that is due is made again until it succeeds, if need be by the next start, which could not
// know of it otherwise.
Result<void> CapturedDatabase::remembering(FunctionRef<Result<void>()> capture) {
  Result<void> captured = capture();
  if (captured.has_error()) remember_comparison();
  return captured;
}

void CapturedDatabase::remember_comparison() {
  if (owes_comparison() && !failed_) note_comparison();
}

void CapturedDatabase::note_comparison() {
  const Result<void> noted = put_marker();
  if (!noted.has_error()) return;
  LOG_ERROR("{}: {}; the next start will compare all databases", name(), noted.error().message);
  context_.store.distrust_files();
}

void CapturedDatabase::expect_replacement(bool expected) {
  MutexLock lock(database_->commit_mutex());
  being_replaced_ = expected && database_->page_count() != 0;  // else all of it is new to the next start
  if (being_replaced_) remember_comparison();
}

void CapturedDatabase::compare_at_next_start() {
  MutexLock lock(database_->commit_mutex());
  needs_reconcile_ = true;
  remember_comparison();
}

void CapturedDatabase::content_replaced() {
  const Result<void> opened = open_files();
  {
    MutexLock lock(database_->commit_mutex());
    wal_.forget();
    settle_journal();
    needs_reconcile_ = true;
    being_replaced_ = false;
    if (opened.has_error()) LOG_WARN("{}: {}", name(), opened.error().message);
  }
  const Result<void> captured = capture_and_sync(false);  // the rename that did it is still under way
  if (captured.has_error()) LOG_WARN("{}: {}", name(), captured.error().message);
}

bool CapturedDatabase::missed_replacement() {
  MutexLock lock(database_->commit_mutex());
  return needs_reconcile_ && !failed_;
}

}  // namespace sluice::fuse
