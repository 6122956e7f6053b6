#pragma once

#include "fuse/capture/capture_scheduler.h"
#include "fuse/capture/leftover_wal.h"
#include "fuse/capture/quorum_commit.h"
#include "fuse/capture/wal_keeper.h"

namespace sluice::fuse {

/// One database on a primary. Maps each file operation to the capture steps that must precede and follow it.
/// Thread-safe: the public methods take the commit lock when they need it.
class CapturedDatabase {
 public:
  /// The caller of capture_deferred().
  enum class Caller {
    timer,      ///< reports writes that it has been unable to capture for a while
    position,   ///< reports them at once, because the position does not describe the content
    hand_over,  ///< holds SQLite's write lock itself
  };

  CapturedDatabase(CaptureContext& context, std::shared_ptr<storage::Database> database)
      : context_(context), pipeline_(std::make_shared<CapturePipeline>(context, std::move(database))) {}

  const std::string& name() const { return pipeline_->name(); }
  CapturePipeline& pipeline() { return *pipeline_; }
  LeftoverWal& leftover_wal() { return leftover_wal_; }
  CaptureScheduler& scheduler() { return *scheduler_; }
  WalKeeper& wal_keeper() { return wal_keeper_; }
  /// True if the holder of the commit lock may send requests to this mount (plain path). A FUSE worker must
  /// not wait for the lock then. Takes no lock.
  bool reads_mount() const;
  bool has_wal();
  bool has_open_journal();
  bool has_uncaptured_journal();
  bool needs_rescan(Rescan reason);

  // See Observer.
  bool can_run_inline(const Op& op);
  int run(const Op& op, FunctionRef<int()> perform);
  void opened(const Op& op);
  void released(const Op& op);

  /// Call with true before the file is replaced or loses its name, so that the next start expects that change
  /// after a crash. Follow with file_replaced() or file_removed(), or with false if the operation fails.
  void expect_replacement(bool expected);
  void file_replaced();
  void file_removed();
  /// Schedules the first capture of a file that was an ordinary file until now.
  void adopt();
  /// See Observer::disconnected(). Returns true if the database has a WAL or a rescan that needs the tailer.
  bool disconnected();
  /// A program other than SQLite has changed the file set in a way that run() may not have seen.
  void changed_externally();
  /// Captures the changes that no file operation commits: writes without a journal, copied files, and the
  /// journal of a client that has gone. Takes no file lock and changes no file (I10). Returns false if the
  /// caller must try again later. Pool threads only.
  bool capture_deferred(Caller caller);
  /// Captures the open transaction if removing `super_journal` will commit it. Returns 0 or an errno.
  int prepare_super_journal_commit(std::string_view super_journal);

  /// Fails all operations until the next start. With `rescan`, that start compares every page.
  void reject(const Error& error, bool rescan);
  void release_mount_files();
  /// Captures the remaining commits after the unmount. The caller makes them durable.
  Result<void> capture_at_stop();
  /// Notifies the replicas and checkpoints the page checksums, once all change sets are durable.
  Result<void> close();
  /// See Capture::hand_over().
  Result<void> hand_over(bool in_use);

 private:
  Result<void> finish_first_commit(const Op& op);
  void identify_writer(const Op& op);
  Result<bool> capture_if_unlocked(int probe) REQUIRES(pipeline_->mutex());
  void report_deferred(Caller caller) REQUIRES(pipeline_->mutex());
  void clear_report() REQUIRES(pipeline_->mutex());
  bool waits_for_quorum(const Op& op);
  int to_errno(const Error& error) const;
  // These return the errno of the operation or 0, or an error if capture refuses it.
  Result<int> dispatch(const Op& op, FunctionRef<int()> perform);
  Result<int> replace_database(const Op& op, FunctionRef<int()> perform);
  Result<int> write_database(const Op& op, FunctionRef<int()> perform);
  Result<int> sync_database(const Op& op, FunctionRef<int()> perform);
  Result<int> change_side_file(FunctionRef<int()> perform);
  Result<int> end_journal(const Op& op, FunctionRef<int()> perform);
  Result<int> sync_wal(FunctionRef<int()> perform);
  Result<int> remove_wal(const Op& op, FunctionRef<int()> perform);
  Result<int> remove_shm(FunctionRef<int()> perform);

  bool finish_transaction() REQUIRES(pipeline_->mutex());
  void defer_rescan() REQUIRES(pipeline_->mutex());
  void start_writeback(std::size_t bytes) REQUIRES(pipeline_->mutex());
  Result<bool> may_be_in_rollback_mode() REQUIRES(pipeline_->mutex());

  CaptureContext& context_;
  const std::shared_ptr<CapturePipeline> pipeline_;
  storage::Database& database_ = pipeline_->database();
  DatabaseFiles& files_ = pipeline_->files();
  DurabilityTracker& durability_ = pipeline_->durability();
  const std::shared_ptr<CaptureScheduler> scheduler_ =
      std::make_shared<CaptureScheduler>(context_, pipeline_);
  LeftoverWal leftover_wal_{context_, *pipeline_};
  QuorumCommit quorum_{context_, *pipeline_};
  WalKeeper wal_keeper_{context_, database_};
  // I2: all clients sync a file through one backing descriptor, which reports an error only once. A sync
  // therefore records its outcome before the next one starts. Taken before the commit lock.
  Mutex database_sync_mutex_;
  Mutex wal_sync_mutex_;
  std::optional<MonotonicTime> deferred_since_ GUARDED_BY(pipeline_->mutex());
  std::uint64_t bytes_since_writeback_ GUARDED_BY(pipeline_->mutex()) = 0;
};

}  // namespace sluice::fuse
