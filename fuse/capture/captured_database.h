#pragma once

#include "fuse/tree_quorum.h"
#include "storage/capture/file_capture.h"
#include "storage/capture/leftover_wal.h"
#include "storage/capture/wal_keeper.h"

namespace sluice::fuse {

using storage::CaptureContext;
using storage::CapturePipeline;
using storage::CaptureScheduler;
using storage::LeftoverWal;
using storage::WalKeeper;

/// One database on a primary. Maps each file operation to the capture steps that must precede and follow it.
/// Thread-safe.
class CapturedDatabase {
 public:
  /// The caller of capture_deferred().
  enum class Caller {
    timer,      ///< reports writes that it has been unable to capture for a while
    position,   ///< reports them at once, because the position does not describe the content
    hand_over,  ///< holds SQLite's write lock itself
  };

  /// `open_pool` runs only the opens that an UNLINK waits for, and outlives all operations.
  CapturedDatabase(CaptureContext& context, ThreadPool& open_pool,
                   std::shared_ptr<storage::Database> database)
      : context_(context),
        open_pool_(open_pool),
        pipeline_(std::make_shared<CapturePipeline>(context, std::move(database))) {}

  const std::string& name() const { return pipeline_->name(); }
  CapturePipeline& pipeline() { return *pipeline_; }
  LeftoverWal& leftover_wal() { return leftover_wal_; }
  CaptureScheduler& scheduler() { return *scheduler_; }
  WalKeeper& wal_keeper() { return wal_keeper_; }
  /// True if the holder of the commit lock may send requests to this mount (plain path). A FUSE worker must
  /// not wait for the lock then. Takes no lock.
  bool reads_mount() const;
  CapturePipeline::State state() { return pipeline_->state(); }
  /// True while a request on the WAL captures a commit itself, and waits for its quorum.
  bool is_committing() const { return commits_ != 0; }

  // See Observer. can_run_inline() and run() never get an open, a creation or a rename.
  bool can_run_inline(const Op& op);
  int run(const Op& op, FunctionRef<int()> perform);
  void opened(const Op& op);
  void released(const Op& op);

  // See CapturePipeline.
  void file_replaced();
  void file_removed();
  /// A program other than SQLite has changed the file set in a way that run() may not have seen.
  void changed_externally();
  /// Call on a pool thread before a rename of the file, which leaves the journal behind. Durably restores the
  /// pages that a dead writer has changed, and keeps its journal. Does nothing while the database is open.
  /// Returns true if it has written pages.
  Result<bool> roll_back_hot_journal();
  /// Captures the changes that no file operation commits: writes without a journal, copied files, and the
  /// journal of a client that has gone. Takes no file lock and changes no file (I10). Returns false if the
  /// caller must try again later. Pool threads only.
  bool capture_deferred(Caller caller);
  /// Makes every commit that a reader can see durable in the log. See Capture::capture_all() for the errors.
  Result<void> capture_visible_commits();
  /// See TreeQuorum::CaptureFunction.
  Result<void> capture_for_quorum(TreeQuorum::Moment moment);
  /// Captures the open transaction if removing `super_journal` will commit it. Returns 0 or an errno.
  int prepare_super_journal_commit(std::string_view super_journal);

  void release_mount_files();
  /// Captures the remaining commits after the unmount. The caller makes them durable.
  Result<void> capture_at_stop() { return pipeline_->capture_at_stop(); }
  /// Notifies the replicas and checkpoints the page checksums, once all change sets are durable.
  Result<void> close();
  /// See Capture::hand_over().
  Result<void> hand_over(bool in_use);

 private:
  bool is_incomplete_new_file();
  bool may_show_unjournaled_commit();
  Result<UniqueFd> open_during_unlink(const Op& op);
  bool waits_for_quorum(const Op& op);
  bool waits_only_at_sync() const { return pipeline_->uses_quorum() && !pipeline_->holds_all_commits(); }
  bool journal_end_waits() const { return pipeline_->holds_all_commits() || is_journal_commit_synced_; }
  int to_errno(const Error& error) const;
  // These return the errno of the operation or 0, or an error if capture refuses it. `locked` is the result
  // of open_during_unlink().
  Result<int> dispatch(const Op& op, FunctionRef<int()> perform, UniqueFd locked = {});
  Result<int> replace_database(const Op& op, FunctionRef<int()> perform);
  Result<int> sync_database(const Op& op, FunctionRef<int()> perform);
  Result<int> end_journal(const Op& op, FunctionRef<int()> perform);
  Result<int> sync_wal(const Op& op, FunctionRef<int()> perform);
  Result<int> remove_wal(const Op& op, FunctionRef<int()> perform, UniqueFd locked);
  Result<int> then_sync(Result<int> outcome);

  CaptureContext& context_;
  ThreadPool& open_pool_;
  const std::shared_ptr<CapturePipeline> pipeline_;
  storage::Database& database_ = pipeline_->database();
  storage::DatabaseFiles& files_ = pipeline_->files();
  storage::DurabilityTracker& durability_ = pipeline_->durability();
  const std::shared_ptr<CaptureScheduler> scheduler_ =
      std::make_shared<CaptureScheduler>(context_, pipeline_);
  LeftoverWal leftover_wal_{context_, *pipeline_};
  storage::QuorumCommit quorum_{context_, *pipeline_};
  storage::FileCapture file_{context_, *pipeline_, *scheduler_, quorum_};
  WalKeeper wal_keeper_{context_, database_};
  /// I2: all clients sync the WAL through one backing descriptor, which reports an error only once. A sync
  /// therefore records its outcome before the next one starts.
  Mutex wal_sync_mutex_{"CapturedDatabase.wal_sync"};
  std::atomic<int> commits_{0};                        ///< see is_committing()
  std::atomic<bool> has_ended_journal_{false};         ///< SQLite has run a write transaction with a journal
  std::atomic<bool> is_journal_commit_synced_{false};  ///< the file was synced during the open journal
};

}  // namespace sluice::fuse
