#pragma once

#include <functional>

#include "storage/replica/replica_files.h"
#include "storage/snapshot/snapshot_files.h"
#include "storage/wal/backfill.h"

namespace sluice::storage {

/// Backfills a replica's WAL into the database file, records the position from which recovery must replay the
/// log, and restarts the WAL. The run methods are thread-safe; the others need the apply mutex.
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
  /// Runs or schedules a checkpoint if the WAL has grown enough.
  void after_append() EXCLUDES(mutex_);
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
  // WAL lengths, in frames, that trigger a checkpoint. A background checkpoint never reaches the end of a WAL
  // that grows without pause, so the applying thread sometimes backfills the remainder.
  std::uint32_t background_at_ = 0;
  std::uint32_t foreground_at_ = 0;

  Mutex& mutex_ = files_.checkpoint_mutex();
  BackfillBuffers buffers_ GUARDED_BY(mutex_);
  std::unique_ptr<SnapshotFiles> pending_snapshot_ GUARDED_BY(mutex_);
  bool retained_ GUARDED_BY(mutex_) = false;
  std::uint64_t log_bytes_recorded_ GUARDED_BY(mutex_) = 0;
  MonotonicTime pin_reported_ GUARDED_BY(mutex_){};
};

}  // namespace sluice::storage
