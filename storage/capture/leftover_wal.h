#pragma once

#include "base/clock.h"
#include "storage/capture/capture_pipeline.h"

namespace sluice::storage {

/// Keeps a WAL that the user does not expect from affecting mv, rm and cp of the database file alone.
///
/// A forwarded write or the replica role adds a WAL to a rollback-mode database. In any mode, a connection
/// that was opened on a replica is read-only and leaves the WAL behind if it closes last (decision 0013).
/// Thread-safe. The methods that change files invalidate the kernel's cache, so only pool threads may call
/// them.
class LeftoverWal {
 public:
  /// The reason for the WAL's existence, as far as the database's header does not tell.
  enum class Origin {
    unknown,
    node,    ///< a forwarded write or the replica role; a marker preserves this across restarts
    client,  ///< SQLite has opened it together with the database's present file
    copied_in,
  };

  LeftoverWal(CaptureContext& context, CapturePipeline& pipeline) : context_(context), pipeline_(pipeline) {}

  /// Restores the origin. Call it once, after the database's recovery.
  void recover();
  /// The caller may hold the commit lock. Logs a failure to update the marker.
  void set_origin(Origin origin) EXCLUDES(origin_mutex_);
  /// Call after a rename to this name, with the origin under the old name. `with_wal`: a directory was
  /// renamed, so the WAL has moved too. Otherwise only Origin::node passes on: the node may still have the
  /// file open, and its lock then keeps the last client from removing the next WAL.
  void inherit_origin(Origin source, bool with_wal);
  Origin origin() const { return origin_; }
  /// Sets the origin to `client`, unless it is `node`.
  void opened_by_sqlite();
  /// True if clients have left frames in a WAL that belongs to the present file, and exists() is false.
  bool is_left_by_client() EXCLUDES(pipeline_.mutex_);
  /// True if the WAL may have frames that clients or the node wrote for this database. Unlike exists(), it
  /// also works during a rename.
  bool has_own_frames() const;
  /// True if the database has such a WAL, with frames.
  bool exists() EXCLUDES(pipeline_.mutex_);
  /// Copies its frames to the database file, unless a process has it open. The WAL stays valid, so this needs
  /// no file lock.
  Result<void> backfill() EXCLUDES(pipeline_.mutex_) { return run_backfill(-1, nullptr); }
  /// True if a client that opens the file for reading may copy it without some commits. Takes no commit lock.
  bool affects_copy() const;
  /// Call before such an open. Backfills the node's WAL if no client has it open. In rollback mode, it does
  /// so even with clients, if their locks allow it. Logs a warning, at most every ten minutes, if the
  /// backfill fails or a lock prevents it.
  void prepare_copy() EXCLUDES(pipeline_.mutex_);
  /// True if the last prepare_copy() has left the file incomplete although no client used the WAL, and no
  /// connection has opened it since.
  bool has_failed_copy() const { return has_failed_copy_; }
  /// True if backfill() has copied every frame, and the WAL is still closed.
  bool is_backfilled() EXCLUDES(pipeline_.mutex_);
  /// After a rename of the database file to `new_name`: copies the frames to it, and discards them.
  Result<void> follow_rename(const std::string& new_name) EXCLUDES(pipeline_.mutex_);
  /// Durably empties the WAL of a file that is gone or being replaced. Its name stays, for `rm X*`.
  Result<void> discard() EXCLUDES(pipeline_.mutex_);
  /// Empties the node's WAL that an unlink had to leave, once the retention time is over. Logs a failure.
  void discard_if_expired() EXCLUDES(pipeline_.mutex_);

 private:
  bool is_only_used_by_node() const;
  Result<void> backfill_for_copy() EXCLUDES(pipeline_.mutex_);
  Result<void> run_backfill(int probe, const ShmView* own_index) EXCLUDES(pipeline_.mutex_);
  Result<bool> should_backfill_open_wal(const sqlite::WalPosition& end, int probe, const ShmView* own_index)
      REQUIRES(pipeline_.mutex_);
  Result<void> empty_file() REQUIRES(pipeline_.mutex_);
  bool exists_locked() REQUIRES(pipeline_.mutex_);
  Result<bool> copy_frames(const std::string& name, std::optional<std::uint32_t> expected_frames);
  void invalidate(const std::string& path) const;

  CaptureContext& context_;
  CapturePipeline& pipeline_;
  Mutex origin_mutex_{"LeftoverWal.origin"};  ///< serializes changes of the marker
  std::atomic<Origin> origin_{Origin::unknown};
  std::atomic<bool> backfills_on_open_{false};  ///< cleared once the database turns out to be in WAL mode
  std::atomic<bool> has_failed_copy_{false};
  bool cache_is_stale_ GUARDED_BY(pipeline_.mutex_) = false;  ///< between a backfill and its invalidation
  CondVar cache_dropped_;
  MonotonicTime next_warning_ GUARDED_BY(pipeline_.mutex_){};
  sqlite::WalPosition backfilled_ GUARDED_BY(pipeline_.mutex_);
};

}  // namespace sluice::storage
