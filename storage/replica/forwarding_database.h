// Write forwarding on a replica: the node delegates SQLite's write lock to its clients (decision 0023).
// While the node has the write token, it releases SQLite's WRITE lock for one client's transaction. It holds
// that lock at all other times. Such a *delegation* has these steps:
//
//   1. A client takes the lock and writes frames to the WAL.
//   2. The node delays the write of the last frame, and sends a change set to the primary.
//   3. The primary commits it and replicates it as usual. This node logs it, but leaves the WAL alone.
//   4. The node performs the delayed write. The client publishes the commit and releases the lock.
//
// Readers therefore never see a commit that is not in the log. If the client does not publish a logged
// commit, the node does.
//
// A database with a private WAL has no delegation (decision 0029). Its client writes a PendingFile, and the
// node backfills the commit while that client still holds EXCLUSIVE.
#pragma once

#include <memory>

#include "storage/replica/commit_image.h"
#include "storage/replica/pending_file.h"

namespace sluice::storage {

/// The progress of the last commit that ForwardingDatabase::make_commit() returned.
enum class LocalCommitState {
  none,  ///< it is applied or abandoned
  sent,
  logged,
};

/// A transaction in rollback mode, as a change set.
struct JournalCommit {
  std::shared_ptr<const CommitImage> image;  ///< nullptr if the transaction has changed nothing
  Pos pos;
};

/// Implemented by a Replica's databases. Thread-safe. Only the const methods may be called on a FUSE worker.
class ForwardingDatabase {
 public:
  virtual ~ForwardingDatabase() = default;

  /// Lets clients commit, provided that the mount allows their writes. Errc::unavailable if the database has
  /// no usable content; Errc::stale_epoch; Errc::busy if an earlier delegation's client keeps the lock.
  virtual Result<void> delegate_write_lock(Epoch epoch) = 0;
  /// True if this write to the WAL completes a commit frame.
  virtual Result<bool> ends_commit(std::uint64_t offset, ByteView data) const = 0;
  /// Builds the change set before such a write. Returns nullptr if nothing changes, or if the write repeats
  /// the previous commit's. Errc::read_only if the delegation has ended. If the caller fails the write, it
  /// must call refuse_commits().
  virtual Result<std::shared_ptr<const CommitImage>> make_commit(std::uint64_t offset, ByteView data) = 0;
  /// ReplicaListener::on_progress() announces changes.
  virtual LocalCommitState local_commit() const = 0;
  /// Makes the further commits of this delegation fail.
  virtual void refuse_commits() = 0;
  /// Ends the delegation and applies its commit. Errc::busy if a client still has the lock after `wait_ms`;
  /// its commit will fail, and the caller should retry.
  virtual Result<void> reclaim_write_lock(int wait_ms) = 0;
  /// Backfills the WAL and restarts it, as far as readers allow. Does nothing during a delegation.
  virtual void checkpoint() = 0;
  /// Like checkpoint(), but leaves the WAL alone, and does not wait for a change that is being applied.
  virtual void backfill() = 0;
  /// True if the file alone may lack commits that clients can see, or that wait in a private WAL.
  virtual bool has_backlog() const = 0;
  /// True if the cause of the backlog is an error, such as a full disk. The file alone can then be damaged.
  virtual bool has_failed_backfill() const = 0;

  /// True if clients use the database in rollback mode, without a WAL.
  virtual bool uses_journal() const = 0;
  /// True while clients must not read the file, because a backfill has failed.
  virtual bool is_half_written() const = 0;
  /// Runs `action` at a moment when the node is not taking or holding EXCLUSIVE for a backfill.
  virtual void between_backfills(FunctionRef<void()> action) = 0;
  /// Returns the position that a transaction in rollback mode reads. Errc::busy if the file is behind the log
  /// or has a WAL; otherwise the errors of delegate_write_lock().
  virtual Result<Pos> begin_journal_transaction(Epoch epoch) = 0;
  /// Errc::position if the database is no longer at `base`; Errc::unsupported for another page size.
  virtual Result<JournalCommit> make_journal_commit(const PendingFile& file, const Pos& base,
                                                    Epoch epoch) = 0;
  /// Waits for a backfill on the client's behalf, and adds the WAL that its commit may have asked for.
  virtual void end_journal_transaction() = 0;
  /// Makes the open connections fail (I11), and keeps the content.
  virtual Result<void> disconnect() = 0;
};

}  // namespace sluice::storage
