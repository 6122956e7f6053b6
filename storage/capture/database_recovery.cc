// CapturePipeline::recover() and its steps.
#include "base/log.h"
#include "storage/capture/capture_pipeline.h"

namespace sluice::storage {

// Unless the machine has rebooted, the pages that a failed sync lost are still in the page cache. Writing
// them again makes the kernel retry. No client may be connected.
Result<void> CapturePipeline::rewrite_files() {
  FileSystem& fs = context_.store.fs();
  Bytes piece(std::size_t{1} << 20);
  for (const char* suffix : {"", "-wal", "-journal"}) {
    const std::string path = files_.path(suffix);
    TRY_ASSIGN(const bool exists, file_exists(fs, path));
    if (!exists) continue;
    TRY_ASSIGN(const auto file, fs.open(path, {.write = true}));
    for (std::uint64_t at = 0;;) {
      TRY_ASSIGN(const std::size_t n, file->read_at(at, piece));
      if (n == 0) break;
      TRY(file->write_at(at, ByteView(piece).first(n)));
      at += n;
    }
    TRY(file->sync_data());
  }
  return sync_directories(true);
}

Result<void> CapturePipeline::recover_hot_journal(bool rescan, bool connected) {
  // The last change set may belong to the transaction that SQLite is about to roll back.
  database_->log().hold(database_->pos().txid);
  // QuorumCommit releases that hold before the transaction ends, so the backup needs the tentative mark. A
  // database without pages has no logged commit to undo.
  if (uses_quorum_ && !database_->deleted()) mark_tentative();
  if (rescan) {
    journal_.mark_all_dirty();
    TRY(rescans_.create_marker());  // stays while the journal is active
  }
  if (connected) return {};  // the journal's client may still commit
  files_.set_shm_state(ShmState::absent);
  Result<void> captured = capture_through_journal();
  const bool retried_later = captured.has_error() && captured.error().code == Errc::no_space;
  return retried_later ? Result<void>() : captured;
}

// Restores the report of a database that is not rescanned. With WAL frames, the file alone proves nothing.
Result<void> CapturePipeline::check_format() {
  std::uint64_t wal_size = 0;
  if (files_.wal() != nullptr) {
    TRY_ASSIGN(wal_size, files_.wal()->size());
  }
  if (wal_size > sqlite::kWalHeaderSize) {
    TRY(format_.check_commit(database_->page_size(), database_->page_count(), 0));
  } else {
    TRY(format_.check_file());
  }
  return {};
}

// Captures nothing yet: only the live wal-index shows which frames are committed, and it can be read only
// once the mount serves requests. The -shm counts as absent until a client is reported to have it open.
Result<void> CapturePipeline::recover_connected() {
  files_.set_shm_state(ShmState::absent);
  track_publication();  // I15: the backup must not take a last commit that may still be reverted
  if (rescans_.has_marker()) {
    rescans_.set(Rescan::unjournaled);
    journal_.mark_all_dirty();
  } else if (database_->page_count() == 0) {
    rescans_.set(Rescan::replaced);
  } else {
    TRY(check_format());
  }
  return {};
}

Result<void> CapturePipeline::recover_cold(std::string_view reason) {
  if (rescans_.has_marker()) reason = "it had uncaptured writes when the node stopped";
  if (database_->page_count() == 0) reason = "it is new here";
  files_.set_shm_state(ShmState::absent);  // no client is connected, even if an -shm exists
  TRY(reason.empty() ? wal_.capture(Trigger::tail) : wal_.find_unsalted());
  TRY_ASSIGN(const bool intact, wal_.repair());
  if (!intact && reason.empty()) reason = "its WAL has frames without checksums and differs from the log";
  return reason.empty() ? check_format() : rescan(reason);
}

Result<void> CapturePipeline::recover(std::string_view rescan_reason) {
  const MarkerStore& markers = context_.store.markers();
  const bool connected = context_.options.clients_connected;
  // A cold start has compared the files with the log, or the operator has adopted them.
  TRY_ASSIGN(const bool was_changed, markers.exists(Marker::foreign_change, name()));
  if (was_changed && connected)
    return make_error(Errc::io, "another program has changed its files; stop the node and start it again");
  if (was_changed) TRY(markers.remove(Marker::foreign_change, name()));
  TRY_ASSIGN(const bool sync_failed, markers.exists(Marker::sync_failed, name()));
  if (sync_failed) {
    if (connected)
      return make_error(Errc::io, "a sync of its files failed; stop the node and start it again");
    rescan_reason = "a sync of its files failed in an earlier run";
    LOG_WARN("{}: {}; writing and comparing all of them", name(), rescan_reason);
    if (const auto rewritten = rewrite_files(); rewritten.has_error())
      return with_context("its files cannot be written after a failed sync", rewritten.error());
  }
  TRY(open_files());
  TRY_ASSIGN(const auto journal, files_.open("-journal"));
  TRY_ASSIGN(const bool marked, markers.exists(Marker::rescan, name()));
  {
    MutexLock lock(mutex_);
    rescans_.restore_marker(marked);
    if (files_.database() == nullptr) {
      TRY(capture_deletion());
    } else {
      if (journal != nullptr) TRY(journal_.load_hot_journal(*journal));
      TRY(format_.recover());
      wal_.resume(database_->wal_position());
      if (journal_.is_active()) return recover_hot_journal(marked || !rescan_reason.empty(), connected);
      if (connected) return recover_connected();
      const Result<void> recovered = recover_cold(rescan_reason);
      if (recovered.has_error()) persist_rescan();
      TRY(recovered);
    }
  }
  TRY(open_files());
  {
    // OrphanFence has cut off the clients of earlier mounts, so the -shm is unused until a client opens it.
    MutexLock lock(mutex_);
    files_.set_shm_state(ShmState::absent);
    acknowledged_.pos = database_->pos();
    track_publication();  // this node's previous term may have left a mark
  }
  if (!sync_failed) return {};
  TRY(make_durable());
  return markers.remove(Marker::sync_failed, name());
}

}  // namespace sluice::storage
