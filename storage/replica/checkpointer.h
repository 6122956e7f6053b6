#pragma once

#include <functional>

#include "storage/replica/replica_files.h"
#include "storage/snapshot/snapshot_files.h"
#include "storage/wal/backfill.h"

namespace sluice::storage {

/// Backfills a replica's WAL into the database file, records the position from which recovery must replay the
/// log, and restarts the WAL. The run methods are thread-safe; the others need the apply mutex.
///
/// Clients cannot read a private WAL, so each of its commits is backfilled at once, under SQLite's EXCLUSIVE
/// lock. The applied position advances only then.
class Checkpointer {
 public:
  /// Runs a task in the background and keeps the Checkpointer alive meanwhile. False if it cannot.
  using Executor = std::function<bool(std::function<void()>)>;
  /// Recording the position costs two syncs. Skipping it costs a longer replay after a crash.
  enum class Record { if_due, now };

  Checkpointer(ReplicaFiles& files, Executor executor) : files_(files), executor_(std::move(executor)) {
    reset_thresholds();
  }

  Mutex& mutex() LOCK_RETURNED(mutex_) { return mutex_; }

  /// Backfills as far as readers allow.
  Result<BackfillResult> run(Record record) EXCLUDES(mutex_);
  /// Like run(), but logs errors. True if nothing is left to backfill.
  bool try_run(Record record) EXCLUDES(mutex_);
  /// Call when the WAL or the file has the content at the logged position. Reports that position as applied
  /// once clients can see it, and runs or schedules a checkpoint if one is due.
  void after_append() EXCLUDES(mutex_);
  /// Calls `append` and backfills its commit, for a client that holds EXCLUSIVE and waits for that commit.
  Result<void> append_for_client(FunctionRef<Result<void>()> append) EXCLUDES(mutex_);
  /// True if the file alone may lack published commits. Thread-safe.
  bool has_backlog() const { return has_backlog_; }
  /// True if the last backfill has ended with an error and left a backlog. Thread-safe.
  bool has_failed() const { return has_failed_ && has_backlog_; }
  /// True from a failed backfill of a private WAL until a later one succeeds. Clients must not read
  /// meanwhile. Thread-safe.
  bool is_half_written() const { return is_half_written_; }
  /// Call after closing a file that was removed or replaced. Its fence may have failed a running backfill.
  void forget_file() { is_half_written_ = false; }
  /// Backfills everything, and gives up the files locked against readers and with the WAL closed. `prepare`
  /// runs just before that, and can still fail without effect. Errc::busy if a client keeps its lock for
  /// `wait_ms`.
  Result<std::unique_ptr<LiveFiles>> release_for_switch(int wait_ms, FunctionRef<Result<void>()> prepare)
      EXCLUDES(mutex_);
  /// Gives the space of an oversized WAL back to the file system, if no reader needs its frames.
  Result<void> shrink_wal() EXCLUDES(mutex_);
  /// Call between WalWriter::begin() and the first frame.
  Result<void> restart_wal_if_due() EXCLUDES(mutex_);
  /// Records that the database file, or its absence, is durable at the logged position.
  Result<void> record_position() EXCLUDES(mutex_);

  /// Backfills everything and makes the files idle. False if a client or a checkpoint is using them.
  bool try_close_idle() EXCLUDES(mutex_);
  /// Makes the files fit for a primary and returns them write-locked, for a promotion with clients connected.
  Result<LockedFiles> release_for_promotion() EXCLUDES(mutex_);

  /// Takes ownership of a snapshot that is only in the WAL. Removes its install marker after the backfill.
  void set_pending_snapshot(std::unique_ptr<SnapshotFiles> snapshot) REQUIRES(mutex_) {
    pending_snapshot_ = std::move(snapshot);
  }
  /// Prevents a WAL restart until the next recorded checkpoint (see RetainedWal).
  void set_wal_retained(bool retained) EXCLUDES(mutex_);

 private:
  Result<BackfillResult> run_locked(Record record) REQUIRES(mutex_);
  Result<BackfillResult> backfill_frames() REQUIRES(mutex_);
  Result<BackfillResult> backfill_private_wal() REQUIRES(mutex_);
  Result<BackfillResult> backlog() const;
  bool may_have_rollback_readers() const;
  void run_in_background();
  bool recording_due(const AppliedMark& mark) REQUIRES(mutex_);
  Result<void> record_backfilled(const AppliedMark& mark) REQUIRES(mutex_);
  void report_pinned(const BackfillResult& result) REQUIRES(mutex_);
  bool close_idle() REQUIRES(mutex_);
  void reset_thresholds();

  ReplicaFiles& files_;
  ReplicaContext& context_ = files_.context();
  Database& database_ = files_.database();
  ReplicaHealth& health_ = files_.health();
  const std::string& name_ = database_.name();
  const Executor executor_;
  std::atomic<bool> posted_{false};
  std::atomic<bool> is_half_written_{false};
  std::atomic<bool> has_backlog_{true};
  std::atomic<bool> has_failed_{false};
  // WAL lengths, in frames, that trigger a checkpoint. A background checkpoint never reaches the end of a WAL
  // that grows without pause, so the applying thread sometimes backfills the remainder.
  std::uint32_t background_at_ = 0;
  std::uint32_t foreground_at_ = 0;

  Mutex& mutex_ = files_.checkpoint_mutex();
  BackfillBuffers buffers_ GUARDED_BY(mutex_);
  std::unique_ptr<SnapshotFiles> pending_snapshot_ GUARDED_BY(mutex_);
  bool retained_ GUARDED_BY(mutex_) = false;
  bool readers_excluded_ GUARDED_BY(mutex_) =
      false;  ///< a backfill of a private WAL needs no lock of its own
  MonotonicTime blocked_since_ GUARDED_BY(mutex_){};  ///< of a private WAL, by readers
  std::uint64_t log_bytes_recorded_ GUARDED_BY(mutex_) = 0;
  MonotonicTime pin_reported_ GUARDED_BY(mutex_){};
};

}  // namespace sluice::storage
