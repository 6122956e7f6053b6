#include "fuse/capture/database_recovery.h"

#include "base/log.h"

namespace sluice::fuse {
namespace {

// Unless the machine has rebooted, the pages that a failed sync lost are still in the page cache. Writing
// them again makes the kernel retry. No client may be connected.
Result<void> rewrite_files(FileSystem& fs, CapturePipeline& pipeline) {
  Bytes piece(std::size_t{1} << 20);
  for (const char* suffix : {"", "-wal", "-journal"}) {
    const std::string path = pipeline.files().path(suffix);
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
  return pipeline.sync_directories(true);
}

Result<void> recover_hot_journal(CapturePipeline& pipeline, bool rescan, bool connected)
    REQUIRES(pipeline.mutex()) {
  // The last change set may belong to the transaction that SQLite is about to roll back.
  pipeline.database().log().hold(pipeline.database().pos().txid);
  if (rescan) {
    pipeline.journal().mark_all_dirty();
    TRY(pipeline.rescans().create_marker());  // stays while the journal is active
  }
  if (connected) return {};  // the journal's client may still commit
  pipeline.files().set_shm_state(ShmState::absent);
  Result<void> captured = pipeline.capture_through_journal();
  const bool retried_later = captured.has_error() && captured.error().code == Errc::no_space;
  return retried_later ? Result<void>() : captured;
}

// Restores the report of a database that is not rescanned. With WAL frames, the file alone proves nothing.
Result<void> check_format(CapturePipeline& pipeline) REQUIRES(pipeline.mutex()) {
  std::uint64_t wal_size = 0;
  if (pipeline.files().wal() != nullptr) {
    TRY_ASSIGN(wal_size, pipeline.files().wal()->size());
  }
  if (wal_size > sqlite::kWalHeaderSize) {
    TRY(pipeline.format().check_commit(pipeline.database().page_size(), pipeline.database().page_count(), 0));
  } else {
    TRY(pipeline.format().check_file());
  }
  return {};
}

// Captures nothing yet: only the live wal-index shows which frames are committed, and it can be read only
// once the mount serves requests. The -shm counts as absent until a client is reported to have it open.
Result<void> recover_connected(CapturePipeline& pipeline) REQUIRES(pipeline.mutex()) {
  pipeline.files().set_shm_state(ShmState::absent);
  if (pipeline.rescans().has_marker()) {
    pipeline.rescans().set(Rescan::unjournaled);
    pipeline.journal().mark_all_dirty();
  } else if (pipeline.database().page_count() == 0) {
    pipeline.rescans().set(Rescan::replaced);
  } else {
    TRY(check_format(pipeline));
  }
  return {};
}

Result<void> recover_cold(CapturePipeline& pipeline, std::string_view reason) REQUIRES(pipeline.mutex()) {
  if (pipeline.rescans().has_marker()) reason = "it had uncaptured writes when the node stopped";
  if (pipeline.database().page_count() == 0) reason = "it is new here";
  pipeline.files().set_shm_state(ShmState::absent);  // no client is connected, even if an -shm exists
  TRY(reason.empty() ? pipeline.wal().capture(Trigger::tail) : pipeline.wal().find_unsalted());
  TRY_ASSIGN(const bool intact, pipeline.wal().repair());
  if (!intact && reason.empty()) reason = "its WAL has frames without checksums and differs from the log";
  return reason.empty() ? check_format(pipeline) : pipeline.rescan(reason);
}

}  // namespace

Result<void> recover_database(CaptureContext& context, CapturePipeline& pipeline,
                              std::string_view rescan_reason) {
  const storage::MarkerStore& markers = context.store.markers();
  const bool connected = context.options.clients_connected;
  TRY_ASSIGN(const bool sync_failed, markers.exists(storage::Marker::sync_failed, pipeline.name()));
  if (sync_failed) {
    if (connected)
      return make_error(Errc::io, "a sync of its files failed; stop the node and start it again");
    rescan_reason = "a sync of its files failed in an earlier run";
    LOG_WARN("{}: {}; writing and comparing all of them", pipeline.name(), rescan_reason);
    if (const auto rewritten = rewrite_files(context.store.fs(), pipeline); rewritten.has_error())
      return with_context("its files cannot be written after a failed sync", rewritten.error());
  }
  TRY(pipeline.open_files());
  TRY_ASSIGN(const auto journal, pipeline.files().open("-journal"));
  TRY_ASSIGN(const bool marked, markers.exists(storage::Marker::rescan, pipeline.name()));
  {
    MutexLock lock(pipeline.mutex());
    pipeline.rescans().restore_marker(marked);
    if (pipeline.files().database() == nullptr) {
      TRY(pipeline.capture_deletion());
    } else {
      if (journal != nullptr) TRY(pipeline.journal().load_hot_journal(*journal));
      TRY(pipeline.format().recover());
      pipeline.wal().resume(pipeline.database().wal_position());
      if (pipeline.journal().is_active())
        return recover_hot_journal(pipeline, marked || !rescan_reason.empty(), connected);
      if (connected) return recover_connected(pipeline);
      const Result<void> recovered = recover_cold(pipeline, rescan_reason);
      if (recovered.has_error()) pipeline.persist_rescan();
      TRY(recovered);
    }
  }
  TRY(pipeline.open_files());
  {
    // OrphanFence has cut off the clients of earlier mounts, so the -shm is unused until a client opens it.
    MutexLock lock(pipeline.mutex());
    pipeline.files().set_shm_state(ShmState::absent);
    pipeline.acknowledged().pos = pipeline.database().pos();
  }
  if (!sync_failed) return {};
  TRY(pipeline.make_durable());
  return markers.remove(storage::Marker::sync_failed, pipeline.name());
}

}  // namespace sluice::fuse
