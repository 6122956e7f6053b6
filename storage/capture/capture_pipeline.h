#pragma once

#include "storage/capture/journal_capture.h"
#include "storage/capture/wal_capture.h"
#include "storage/capture/wal_seal.h"
#include "storage/recovery/renames.h"

namespace sluice::storage {

/// Turns the files of one database into durable change sets. It owns the components that the commit lock
/// protects and offers one operation for each event in the life of those files. Thread-safe: each public
/// method takes the commit lock itself.
class CapturePipeline final : public PageSource {
 public:
  /// The last two states last until the node restarts.
  enum class Health {
    ok,
    renaming,  ///< like `failed`, while a rename is being logged
    failed,    ///< writes fail with EIO, and nothing more is captured
    rejected,  ///< recovery failed, so opens fail too
  };

  CapturePipeline(CaptureContext& context, std::shared_ptr<Database> database);
  ~CapturePipeline() override;

  const std::string& name() const { return database_->name(); }
  /// True if the commits that SQLite syncs wait for a quorum.
  bool uses_quorum() const { return uses_quorum_; }
  /// True if the others do so too.
  bool holds_all_commits() const { return uses_quorum_ && context_.options.holds_all_commits; }
  Database& database() { return *database_; }
  DatabaseFiles& files() { return files_; }
  DurabilityTracker& durability() { return durability_; }

  Health health() const { return health_; }
  bool failed() const { return health_ != Health::ok; }
  Result<void> check_health() const EXCLUDES(mutex_);
  /// Stops the database after a permanent error.
  void stop(Error error) EXCLUDES(mutex_);
  /// The same, and makes the next start rewrite the files.
  void stop_after_failed_sync(Error error) EXCLUDES(mutex_);

  /// At start-up, captures the commits that the previous process missed. A non-empty `rescan_reason` says why
  /// the recorded position cannot be trusted, and forces a rescan. The caller makes the result durable.
  Result<void> recover(std::string_view rescan_reason) EXCLUDES(mutex_);
  /// Makes every operation fail until the next start. With `rescan`, that start compares every page.
  void reject(const Error& error, bool rescan) EXCLUDES(mutex_);
  /// Opens the wal-index through the mount if DatabaseFiles::needs_index(). It can deadlock a FUSE worker.
  void open_index() EXCLUDES(mutex_);
  /// Opens the present -shm for the caller alone, under the same rules. Returns nullptr if that fails.
  std::shared_ptr<const ShmView> make_index_view(MountAccess& access) EXCLUDES(mutex_);

  /// Closes the wal-index, which would block an unmount.
  void close_index() EXCLUDES(mutex_);

  // ---- the state of the files ----

  struct State {
    bool has_wal = false;
    bool needs_index = false;       ///< see DatabaseFiles::needs_index()
    bool has_open_journal = false;  ///< a transaction with a journal has written the file
    bool has_uncaptured_journal =
        false;  ///< the content that a journal's rollback would leave is not captured
    bool has_unjournaled_writes = false;  ///< Rescan::unjournaled, unless the database has stopped
    bool is_replaced = false;             ///< Rescan::replaced, likewise
    bool has_dirty_header = false;        ///< SQLite writes page 1 only when it commits
  };
  State state() EXCLUDES(mutex_);
  /// Fails if the log lacks some of the file's content, which capture cannot get at present.
  Result<void> check_logged() EXCLUDES(mutex_);

  // ---- captures ----

  /// A cheap test of whether capture_committed() has work to do. Also true if the commit lock is taken.
  bool may_have_work() EXCLUDES(mutex_);
  /// True if the log has every commit that readers can see. Does not wait for the commit lock, and returns
  /// false in every unusual state.
  bool has_logged_visible_commits() EXCLUDES(mutex_);
  /// True if the WAL has frames that no commit covers yet, or if the commit lock is taken.
  bool may_have_uncommitted_frames() EXCLUDES(mutex_);
  /// Captures what readers can see. Returns true if make_durable() must follow.
  Result<bool> capture_committed() EXCLUDES(mutex_);
  /// Makes the next capture_committed() return true, so that the sender is notified.
  void request_sync() { sync_requested_.store(true, std::memory_order_relaxed); }
  bool is_sync_requested() const { return sync_requested_.load(std::memory_order_relaxed); }
  /// Captures the remaining commits after the unmount. The caller makes them durable.
  Result<void> capture_at_stop() EXCLUDES(mutex_);
  /// These two enclose the last capture of a demotion. `in_use`: the caller could not take SQLite's write
  /// lock. The second one fails if the log may differ from the files.
  Result<void> begin_hand_over(bool in_use) EXCLUDES(mutex_);
  Result<void> end_hand_over() EXCLUDES(mutex_);

  // ---- changes of the database file; FileCapture has the writes ----

  /// Call when a client opens the file.
  void file_opened() EXCLUDES(mutex_);
  /// Call with true before the file is replaced or loses its name, so that the next start expects that change
  /// after a crash. Follow with file_replaced() or file_removed(), or with false if the operation fails.
  void expect_replacement(bool expected) EXCLUDES(mutex_);
  void file_replaced() EXCLUDES(mutex_);
  void file_removed() EXCLUDES(mutex_);

  /// How much of the content of a renamed file is in the log of its old name.
  enum class Coverage {
    incomplete,           ///< the file has writes that are not captured
    file_and_side_files,  ///< the last position, which may include a WAL or a journal
    file_only,            ///< the last position is exactly the file
  };
  /// Keeps the position as it is, for the source or the target of a rename. Follow with file_removed(),
  /// file_renamed(), file_replaced() or expect_replacement(false).
  Coverage freeze() EXCLUDES(mutex_);
  /// Logs the arrival of the source's file. Unless `is_exact`, the next capture compares all pages. After an
  /// error, the caller must fail() the database.
  Result<void> file_renamed(const Rename& rename, const PageSums& sums, bool is_exact) EXCLUDES(mutex_);
  /// Takes over a file that may have been an ordinary one until now. Returns true if it fits in pages, and is
  /// about to be logged. A new database's log otherwise begins with SQLite's first commit (decision 0049).
  bool adopt() EXCLUDES(mutex_);

  // ---- changes of the side files; `perform` and the results are 0 or an errno ----

  /// Call before SQLite writes to the journal. False if the database has stopped.
  bool begin_journal() EXCLUDES(mutex_);
  /// Puts the open journal transaction in the durable log, but holds it back from replicas.
  Result<int> prepare_journal_commit() EXCLUDES(mutex_);
  /// Runs the operation that ends the journal, which `removes` or overwrites it. With a quorum or a
  /// super-journal, that end is durable on return.
  Result<int> end_journal(bool removes, FunctionRef<int()> perform) EXCLUDES(mutex_);
  /// Call when a client opens an existing journal for writing, as it does for a rollback.
  void journal_reopened() EXCLUDES(mutex_);
  /// Call when a client opens the WAL or the -shm.
  enum class WalOpen { read_wal, write_wal, index };
  void wal_opened(WalOpen kind) EXCLUDES(mutex_);
  /// Runs a write or a truncation of the journal or the WAL by a program other than SQLite.
  int run_external_change(FunctionRef<int()> perform) EXCLUDES(mutex_);
  /// Call if such a program may have changed the files unobserved.
  void note_external_change() EXCLUDES(mutex_);
  /// Runs a removal or a truncation of the WAL; `size` is nullopt for a removal. `perform` runs under the
  /// commit lock, and is told whether the database may be in a rollback mode.
  Result<int> remove_wal(std::optional<std::uint64_t> size, FunctionRef<Result<int>(bool)> perform)
      EXCLUDES(mutex_);
  Result<int> remove_shm(FunctionRef<int()> perform) EXCLUDES(mutex_);
  /// Call after the mount has fenced all connections (I11). Returns true if a capture must follow.
  bool disconnected() EXCLUDES(mutex_);

  // ---- changes by programs that bypass the mount (I23) ----

  /// Fails if such a program has changed the files, and then begins to stop the database. Every change set
  /// makes this check too.
  Result<void> check_backing_files() EXCLUDES(mutex_);
  /// False if check_backing_files() would find nothing wrong with a closed WAL. It takes no commit lock.
  bool is_wal_suspect() const;
  WalSeal& wal_seal() { return wal_seal_; }
  /// Captures the last commits of the fenced connections, and stops the database until the next start has
  /// compared its files with the log.
  void stop_after_foreign_change() EXCLUDES(mutex_);

  // ---- durability ----

  /// True if recovery has left nothing to sync.
  bool is_durable() EXCLUDES(mutex_);
  /// I2: syncs the files that the change sets were read from, then the log, then notifies the sender.
  Result<void> make_durable() EXCLUDES(mutex_);
  /// I2: lets an unpublished WAL commit leave the node before its frames are synced, if nothing else needs a
  /// sync. Its writer must stay blocked until they are. make_durable() must follow.
  Result<void> release_unpublished() EXCLUDES(mutex_);
  /// Replaces make_durable() after the whole file system was synced with no client connected.
  Result<void> mark_durable() EXCLUDES(mutex_);
  /// Syncs the database's directory and, with `ancestors`, the directories above it.
  Result<void> sync_directories(bool ancestors);

  Result<void> read_page(Pgno pgno, ByteSpan out) REQUIRES(mutex_) override;
  Result<void> check_files(const CommitInput& input) REQUIRES(mutex_) override;

 private:
  // The pipeline's longer operations, each with state of its own.
  friend class FileCapture;
  friend class LeftoverWal;
  friend class QuorumCommit;

  /// The progress of quorum commits.
  struct Acknowledged {
    Pos pos{{}, Checksum{}};         ///< no commit has to wait for change sets up to here
    std::uint64_t file_changes = 0;  ///< DurabilityTracker::file_changes() at the last acknowledgement
    bool rolling_back = false;       ///< the open journal transaction was refused
  };
  using Step = FunctionRef<Result<void>(WalCapture&, JournalCapture&)>;

  // See Database. The analysis does not know that mutex_ is the database's commit lock.
  void mark_tentative() REQUIRES(mutex_) NO_THREAD_SAFETY_ANALYSIS { database_->mark_tentative(); }
  void confirm(Txid txid) REQUIRES(mutex_) NO_THREAD_SAFETY_ANALYSIS { database_->confirm(txid); }

  Result<void> check_health_locked() const REQUIRES(mutex_);
  /// Stops the database after a permanent error, and returns the error.
  Error fail(Error error, Health next = Health::failed) REQUIRES(mutex_);
  /// Like fail(), and makes the next start rewrite the files.
  Error fail_sync(Error error) REQUIRES(mutex_);

  bool has_journal() const REQUIRES(mutex_) { return journal_.is_active(); }
  /// True if the database file has been written since its last capture.
  bool has_dirty_pages() const REQUIRES(mutex_) { return journal_.dirty().any(); }
  bool has_uncaptured_journal() const REQUIRES(mutex_) {
    return has_journal() && !files_.has_rolled_back_view();
  }
  /// The end of the captured and published frames.
  const sqlite::WalPosition& wal_position() const REQUIRES(mutex_) { return wal_.cursor().position(); }

  /// I1: puts every committed WAL frame in the durable log.
  Result<void> gate(Trigger trigger) REQUIRES(mutex_);
  /// Opens the file, unless the open one is known to be current.
  Result<void> refresh_database_file() REQUIRES(mutex_);
  /// I1. Call before SQLite writes or resizes the file.
  Result<void> before_backfill() REQUIRES(mutex_);
  /// Call before a write that no journal records. Creates the rescan marker.
  Result<void> mark_unjournaled() REQUIRES(mutex_);
  /// Makes the next capture compare the whole file set. Creates the rescan marker.
  void mark_external_change() REQUIRES(mutex_);
  /// Captures the writes that followed mark_unjournaled(). Their writer must be between transactions.
  Result<void> capture_unjournaled() REQUIRES(mutex_);
  /// Captures writes without a journal, and the content under an abandoned journal. Returns false if a writer
  /// may be in the middle of a change. `probe`: see is_write_locked().
  Result<bool> capture_if_unlocked(int probe) REQUIRES(mutex_);
  Result<void> capture_journal() REQUIRES(mutex_);

  /// Reads every page.
  Result<bool> has_logged_content() REQUIRES(mutex_);
  bool has_lost_wal() REQUIRES(mutex_);
  bool has_foreign_frames() REQUIRES(mutex_);
  std::string describe_foreign_change() REQUIRES(mutex_);
  Result<void> find_foreign_change() REQUIRES(mutex_);

  Result<void> rewrite_files();
  Result<void> recover_hot_journal(bool rescan, bool connected) REQUIRES(mutex_);
  Result<void> recover_connected() REQUIRES(mutex_);
  Result<void> recover_cold(std::string_view reason) REQUIRES(mutex_);
  Result<void> check_format() REQUIRES(mutex_);

  /// Opens the current backing files and treats them as unsynced.
  Result<void> open_files() EXCLUDES(mutex_);
  /// Captures a pending replacement of the file, then runs `step`. Calls persist_rescan() after an error.
  Result<void> capture(Step step) REQUIRES(mutex_);
  /// I10: captures the content that a rollback of the active journal would leave, and reads pages through the
  /// journal from now on. Changes none of SQLite's files. The journal's writer must be unable to commit.
  Result<void> capture_through_journal() REQUIRES(mutex_);
  Result<void> capture_deletion() REQUIRES(mutex_);
  bool file_fits_in_pages() const;
  /// Like WalCapture::rescan(), but a file that is not a database is skipped until it becomes one again.
  Result<void> rescan(std::string_view why) REQUIRES(mutex_);
  /// Makes the next start rescan the database, if a rescan is pending or `always` is true.
  void persist_rescan(bool always = false) REQUIRES(mutex_);
  void defer_rescan() REQUIRES(mutex_);
  void finish_transaction() REQUIRES(mutex_);
  Result<bool> has_super_journal();
  Result<void> sync_journal();
  void drop_wal() REQUIRES(mutex_);
  void thaw() REQUIRES(mutex_);
  /// True if background captures must wait, because a program other than SQLite has not finished.
  bool waits_for_writers() REQUIRES(mutex_);
  /// True if the log is unsynced or the rescan marker can be removed.
  bool needs_sync() REQUIRES(mutex_);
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
  const std::shared_ptr<Database> database_;
  Mutex sync_mutex_{"CapturePipeline.sync"};  ///< serialises make_durable()
  Mutex& mutex_;
  const bool uses_quorum_;
  DatabaseFiles files_;
  WalSeal wal_seal_{context_, files_};
  DurabilityTracker durability_;
  RescanTracker rescans_ GUARDED_BY(mutex_);
  FormatTracker format_ GUARDED_BY(mutex_);
  WalCapture wal_ GUARDED_BY(mutex_);
  JournalCapture journal_ GUARDED_BY(mutex_);
  Acknowledged acknowledged_ GUARDED_BY(mutex_);
  bool was_ahead_ GUARDED_BY(mutex_) = false;  ///< WalCapture::is_ahead_of_readers() after the last capture
  /// The WAL's size, or 0 if the mount may have shortened it since. It changes only under mutex_.
  std::atomic<std::uint64_t> least_wal_bytes_{0};
  std::optional<Error> foreign_change_ GUARDED_BY(mutex_);
  bool is_wal_foreign_ GUARDED_BY(mutex_) = false;  ///< that change has left no frame to trust
  std::atomic<bool> sync_requested_{false};
  std::atomic<Health> health_{Health::ok};
  std::string failure_ GUARDED_BY(mutex_);
};

}  // namespace sluice::storage
