#pragma once

#include "fuse/capture/journal_capture.h"
#include "fuse/capture/wal_capture.h"
#include "fuse/capture/writer_classifier.h"

namespace sluice::fuse {

/// Turns the files of one database into durable change sets. It owns the components that the commit lock
/// protects and runs the steps that involve several of them. Its callers decide when each step runs.
class CapturePipeline final : public storage::PageSource {
 public:
  /// Health only declines until the node restarts.
  enum class Health {
    ok,
    failed,    ///< writes fail with EIO, and nothing more is captured
    rejected,  ///< recovery failed, so opens fail too
  };
  /// The progress of quorum commits.
  struct Acknowledged {
    Pos pos{{}, Checksum{}};         ///< no commit has to wait for change sets up to here
    std::uint64_t file_changes = 0;  ///< DurabilityTracker::file_changes() at the last acknowledgement
    bool rolling_back = false;       ///< the open journal transaction was refused
  };
  using Step = FunctionRef<Result<void>(WalCapture&, JournalCapture&)>;

  CapturePipeline(CaptureContext& context, std::shared_ptr<storage::Database> database);
  ~CapturePipeline() override;

  /// The database's commit lock.
  Mutex& mutex() const LOCK_RETURNED(mutex_) { return mutex_; }
  const std::string& name() const { return database_->name(); }
  bool uses_quorum() const { return uses_quorum_; }
  storage::Database& database() { return *database_; }
  DatabaseFiles& files() { return files_; }
  DurabilityTracker& durability() { return durability_; }
  PagesAhead& ahead() { return ahead_; }
  RescanTracker& rescans() REQUIRES(mutex_) { return rescans_; }
  FormatTracker& format() REQUIRES(mutex_) { return format_; }
  WalCapture& wal() REQUIRES(mutex_) { return wal_; }
  JournalCapture& journal() REQUIRES(mutex_) { return journal_; }
  WriterClassifier& classifier() REQUIRES(mutex_) { return classifier_; }
  Acknowledged& acknowledged() REQUIRES(mutex_) { return acknowledged_; }

  /// See storage::Database. The analysis does not know that mutex_ is the database's commit lock.
  void mark_tentative() REQUIRES(mutex_) NO_THREAD_SAFETY_ANALYSIS { database_->mark_tentative(); }
  void confirm(Txid txid) REQUIRES(mutex_) NO_THREAD_SAFETY_ANALYSIS { database_->confirm(txid); }

  Health health() const { return health_; }
  bool failed() const { return health_ != Health::ok; }
  Result<void> check_health() const REQUIRES(mutex_);
  /// Stops the database after a permanent error, and returns the error.
  Error fail(Error error, Health next = Health::failed) REQUIRES(mutex_);
  /// Like fail(), and makes the next start rewrite the files.
  Error fail_sync(Error error) REQUIRES(mutex_);

  /// Opens the current backing files and treats them as unsynced.
  Result<void> open_files() EXCLUDES(mutex_);
  /// Opens the wal-index through the mount if DatabaseFiles::needs_index(). A FUSE worker must not
  /// make that request, because it could deadlock.
  void open_index() EXCLUDES(mutex_);

  /// Captures a pending replacement of the file, then runs `step`. Calls persist_rescan() after an error.
  Result<void> capture(Step step) REQUIRES(mutex_);
  /// I1: puts every committed WAL frame in the durable log.
  Result<void> gate(Trigger trigger) REQUIRES(mutex_);
  /// Puts the open journal transaction in the durable log, but holds it back from replicas.
  Result<void> prepare_journal_commit() REQUIRES(mutex_);
  /// Call before a write that no journal records. Creates the rescan marker.
  Result<void> mark_unjournaled() REQUIRES(mutex_);
  /// Captures the writes that followed mark_unjournaled(). Their writer must be between transactions.
  Result<void> capture_unjournaled() REQUIRES(mutex_);
  /// Call before a program other than SQLite changes the journal or the WAL, or the file beside one of them.
  /// The next capture compares the whole file set. Creates the rescan marker.
  void mark_external_change() REQUIRES(mutex_);
  /// True if background captures must wait, because such a program has not finished.
  bool waits_for_writers() REQUIRES(mutex_);
  /// True if a journal is active and the content that its rollback would leave has not been captured.
  bool has_uncaptured_journal() const REQUIRES(mutex_) {
    return journal_.is_active() && !files_.has_rolled_back_view();
  }
  /// I10: captures the content that a rollback of the active journal would leave, and reads pages through the
  /// journal from now on. Changes none of SQLite's files. Call when the journal's writer can no longer
  /// commit.
  Result<void> capture_through_journal() REQUIRES(mutex_);
  Result<void> capture_deletion() REQUIRES(mutex_);
  /// Like WalCapture::rescan(), but a file that is not a database is skipped until it becomes one again.
  Result<void> rescan(std::string_view why) REQUIRES(mutex_);
  /// Makes the next start rescan the database, if a rescan is pending or `always` is true.
  void persist_rescan(bool always = false) REQUIRES(mutex_);

  /// True if the log is unsynced or the rescan marker can be removed.
  bool needs_sync() REQUIRES(mutex_);
  /// True if recovery has left nothing to sync.
  bool is_durable() EXCLUDES(mutex_);
  /// I2: syncs the files that the change sets were read from, then the log, then notifies the sender.
  Result<void> make_durable() EXCLUDES(mutex_);
  /// Replaces make_durable() after the whole file system was synced with no client connected.
  Result<void> mark_durable() EXCLUDES(mutex_);
  /// Syncs the database's directory and, with `ancestors`, the directories above it.
  Result<void> sync_directories(bool ancestors);

  Result<void> read_page(Pgno pgno, ByteSpan out) REQUIRES(mutex_) override;

 private:
  Result<void> capture_replacement() REQUIRES(mutex_);
  Result<void> rescan_file_set() REQUIRES(mutex_);
  void track_publication() REQUIRES(mutex_);
  void release_committed() REQUIRES(mutex_);
  bool has_commits_after_unjournaled() REQUIRES(mutex_);
  Result<void> flush_log() REQUIRES(mutex_);
  /// True if the rescan marker exists and all writes that it covers are captured.
  bool marker_is_obsolete() const REQUIRES(mutex_);
  std::optional<sqlite::WalPosition> logged_frames() const REQUIRES(mutex_);

  const std::shared_ptr<void> counted_;  // destroyed last
  CaptureContext& context_;
  const std::shared_ptr<storage::Database> database_;
  Mutex sync_mutex_;  ///< serialises make_durable(); taken before the commit lock
  Mutex& mutex_;
  const bool uses_quorum_;
  DatabaseFiles files_;
  DurabilityTracker durability_;
  PagesAhead ahead_;
  RescanTracker rescans_ GUARDED_BY(mutex_);
  FormatTracker format_ GUARDED_BY(mutex_);
  WalCapture wal_ GUARDED_BY(mutex_);
  JournalCapture journal_ GUARDED_BY(mutex_);
  WriterClassifier classifier_ GUARDED_BY(mutex_);
  Acknowledged acknowledged_ GUARDED_BY(mutex_);
  bool was_ahead_ GUARDED_BY(mutex_) = false;  ///< WalCapture::is_ahead_of_readers() after the last capture
  std::atomic<Health> health_{Health::ok};
  std::string failure_ GUARDED_BY(mutex_);
};

}  // namespace sluice::fuse
