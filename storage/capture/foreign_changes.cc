// I23: how CapturePipeline finds and contains the changes of programs that bypass the mount.
#include "base/log.h"
#include "storage/capture/capture_pipeline.h"
#include "storage/ltx/checksum.h"

namespace sluice::storage {

// An unknown page checksum proves nothing by itself, so the sum of all pages must be the position's too.
Result<bool> CapturePipeline::has_logged_content() {
  Bytes page(database_->page_size());
  Checksum sum = kEmptyChecksum;
  bool has_all_pages = true;
  for (std::uint64_t number = 1; number <= database_->page_count(); ++number) {
    const Pgno pgno(static_cast<std::uint32_t>(number));
    if (pgno == lock_page(database_->page_size())) continue;
    const Result<void> read = read_page(pgno, page);
    if (read.has_value()) {
      sum = ltx::toggle(sum, ltx::page_checksum(pgno, page));
    } else if (read.error().code == Errc::busy) {
      has_all_pages = false;  // a client is writing the page
    } else {
      return read.error().code == Errc::corrupt ? Result<bool>(false) : read.error();
    }
  }
  return !has_all_pages || sum == database_->pos().checksum;
}

bool CapturePipeline::is_wal_suspect() const {
  if (wal_seal_.examine() != WalSeal::Finding::intact) return true;
  const std::uint64_t least = least_wal_bytes_;
  if (least == 0) return false;
  const std::optional<struct stat> wal = context_.store.stat(name() + "-wal");
  return !wal || std::cmp_less(wal->st_size, least);
}

// Clients append to the WAL unobserved, but every truncation and removal passes through the mount.
bool CapturePipeline::has_lost_wal() {
  if (files_.wal() == nullptr || wal_.is_backfilled() || files_.shm_state() == ShmState::closing)
    least_wal_bytes_ = 0;
  struct stat st{};
  const int err = confined::stat_regular(context_.store.locate(name() + "-wal"), st);
  if (err != 0 && err != ENOENT) return false;
  const auto bytes = static_cast<std::uint64_t>(err == 0 ? st.st_size : 0);
  if (bytes < least_wal_bytes_ || (least_wal_bytes_ != 0 && wal_.has_hole())) return true;
  least_wal_bytes_ = bytes;
  return false;
}

bool CapturePipeline::has_foreign_frames() {
  if (wal_.has_lost_published_frames() || wal_.has_other_generation()) return true;
  const WalSeal::Finding finding = wal_seal_.examine();
  if (finding != WalSeal::Finding::touched) return finding == WalSeal::Finding::replaced;
  if (value_or(wal_.has_broken_chain(), true, "the next start compares again")) return true;
  wal_seal_.renew();
  return false;
}

// Returns what another program has done, or "".
std::string CapturePipeline::describe_foreign_change() {
  const bool loses_its_file =
      database_->deleted() || files_.database() == nullptr || rescans_.has(Rescan::replacing);
  // A client is changing the files, and they need not match the log.
  const bool is_changing =
      loses_its_file || rescans_.has(Rescan::replaced) || rescans_.has(Rescan::unreadable);
  if (is_changing) least_wal_bytes_ = 0;
  if (loses_its_file) return "";
  if (!is_changing && files_.wal() != nullptr && has_lost_wal())
    return "removed or cut " + files_.path("-wal");
  is_wal_foreign_ = !is_changing && has_foreign_frames();
  if (is_wal_foreign_) return "written " + files_.path("-wal");
  switch (context_.store.guard().examine(name())) {
    case BackingGuard::Finding::untouched:
      return "";
    case BackingGuard::Finding::replaced:
      return "removed or replaced " + files_.path();
    case BackingGuard::Finding::written:
      if (is_changing) return "";
  }
  LOG_INFO("{}: the time of its backing file has changed; comparing it with the change log", name());
  if (!value_or(has_logged_content(), false, "the next start compares again"))
    return "changed " + files_.path();
  context_.store.guard().clear_suspicion(name());
  context_.on_foreign_change(name(), ForeignChange::harmless);
  return "";
}

Result<void> CapturePipeline::find_foreign_change() {
  if (foreign_change_) return *foreign_change_;
  const std::string what = describe_foreign_change();
  if (what.empty()) return {};
  foreign_change_ = make_error(Errc::io, "another program has " + what + ", which only Sluice may use");
  if (const Result<void> marked = context_.store.markers().create(Marker::foreign_change, name());
      marked.has_error()) {
    LOG_ERROR("{}: {}", name(), marked.error().message);
    context_.store.mark_files_untrusted();
  }
  context_.on_foreign_change(name(), ForeignChange::damaging);
  return *foreign_change_;
}

// The mount has given no client a foreign page, so the frames that they have added to the WAL are sound, and
// their commits have succeeded. Any other change set would read the database file.
Result<void> CapturePipeline::check_files(const CommitInput& input) {
  Result<void> intact = find_foreign_change();
  if (intact.has_value()) return intact;
  const bool continues_wal = !is_wal_foreign_ && input.wal.frame != 0 && !rescans_.needs_full_rescan() &&
                             wal_.pending().frames() == nullptr;
  return continues_wal && value_or(files_.wal()->size(), 0, "nothing is captured then") >= least_wal_bytes_
             ? Result<void>()
             : intact;
}

Result<void> CapturePipeline::check_backing_files() {
  MutexLock lock(mutex_);
  return failed() && !foreign_change_ ? Result<void>() : find_foreign_change();
}

void CapturePipeline::stop_after_foreign_change() {
  {
    MutexLock lock(mutex_);
    files_.set_shm_state(ShmState::absent);
    if (!failed()) ignore_error(wal_.capture_appended(), "the database stops either way");
  }
  if (capture_committed().has_value()) ignore_error(make_durable(), "a failed sync stops the database too");
  MutexLock lock(mutex_);
  CHECK(foreign_change_.has_value());
  fail(*foreign_change_, Health::rejected);
}

}  // namespace sluice::storage
