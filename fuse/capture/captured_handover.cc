// CapturedDatabase: the end of an epoch while the mount goes on (Capture::refuse_commits,
// Capture::hand_over).
#include <algorithm>
#include <chrono>

#include "base/log.h"
#include "fuse/capture/captured_database.h"
#include "storage/ltx/checksum.h"

namespace sluice::fuse {
namespace {

constexpr auto kReport = std::chrono::seconds(5);

}  // namespace

std::shared_ptr<void> Presence::enter(const std::shared_ptr<Presence>& presence) {
  {
    MutexLock lock(presence->mutex_);
    ++presence->count_;
  }
  return {nullptr, [presence](void*) {
            MutexLock lock(presence->mutex_);
            if (--presence->count_ == 0) presence->none_.notify_all();
          }};
}

void Presence::await_none() {
  MutexLock lock(mutex_);
  // Ends: what a task waits for is the disk.
  while (count_ != 0)
    if (!none_.wait_until(mutex_, std::chrono::steady_clock::now() + kReport))
      LOG_WARN("the role changes when {} databases are no longer being captured", count_);
}

// Is what the open rollback transaction wrote different from what is captured? Not if it was rolled back.
Result<bool> CapturedDatabase::changes_content() NO_THREAD_SAFETY_ANALYSIS {
  if (file_ == nullptr) return false;
  TRY_ASSIGN(const FileSummary file, summarise(file_.get()));
  if (file.pages != database_->page_count()) return true;
  if (file.pages == 0) return false;
  if (file.page_size != database_->page_size()) return true;
  scratch_.resize(file.page_size);
  for (const Pgno pgno : dirty_.list(file.pages)) {
    if (pgno == lock_page(file.page_size)) continue;
    TRY_ASSIGN(const std::size_t n,
               file_->read_at(std::uint64_t{pgno.value() - 1} * file.page_size, scratch_));
    std::fill(scratch_.begin() + static_cast<std::ptrdiff_t>(n), scratch_.end(), std::byte{0});
    if (ltx::page_checksum(pgno, scratch_) != database_->checksums().get(pgno)) return true;
  }
  return false;
}

// Who holds SQLite's write locks has seen to it that nobody is in the middle of a transaction that could
// still be committed.
Result<void> CapturedDatabase::hand_over(bool in_use) {
  if (unjournaled_pending()) (void)capture_unjournaled();
  {
    MutexLock lock(database_->commit_mutex());
    wal_.begin_again();  // who makes a replica's files of these finds all that the WAL has
    if (!in_use) wal_.exclude_writers();
  }
  TRY(capture_and_sync());
  {
    MutexLock lock(database_->commit_mutex());
    if (wal_.has_unpublished() || (in_use && wal_.is_behind()))
      return make_error(Errc::busy, "a commit may still be published");
    wal_.set_shm(nullptr);
    (void)database_->log().release_hold();
    if (hot_journal_)
      return make_error(Errc::busy, "a journal of a process that died has not been rolled back");
    if (unjournaled_ || owes_comparison()) return make_error(Errc::busy, "it is still being written");
  }
  return end();
}

}  // namespace sluice::fuse
