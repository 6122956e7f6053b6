// Forwards the commits of a replica's clients to the primary while the node holds the halt lock.
//
//   1. The client takes SQLite's WRITE lock and writes frames to the WAL.
//   2. This node delays the write of the last frame and sends a change set to the primary.
//   3. The primary checks the change set, commits it and makes it durable.
//   4. This node performs the delayed write. The client publishes the commit and releases the lock.
//   5. The primary replicates the change set as usual. This node logs it and advances its position.
//
// If the client dies before it publishes, the commit still stands, and is applied like any other change set.
#pragma once

#include "storage/halt/own_commit.h"
#include "storage/replica/change_set_applier.h"

namespace sluice::storage::apply {

/// Implements ForwardingDatabase, which documents the methods of the same name.
class WriteForwarder {
 public:
  enum class State {
    off,
    open,      ///< clients may commit
    draining,  ///< new commits are refused; the last accepted one may still have to be logged
  };
  static bool can_transition(State from, State to);

  WriteForwarder(ReplicaFiles& files, Checkpointer& checkpointer, DivergenceTracker& divergence,
                 ChangeSetApplier& applier)
      : files_(files), checkpointer_(checkpointer), divergence_(divergence), applier_(applier) {}

  // Thread-safe.
  bool active() const { return state_ != State::off; }
  Result<bool> ends_commit(std::uint64_t offset, ByteView data) const;
  Result<std::optional<LocalCommit>> make_commit(std::uint64_t offset, ByteView data, MonotonicTime deadline);
  void commit_ended(CommitOutcome outcome);
  /// True while a commit waits for the primary's response, or is accepted but not logged.
  bool commit_pending() const;

  // The caller holds the apply mutex.
  Result<void> begin(const Pos& pos, Epoch epoch);
  /// Applies the incoming change set if it is a local client's commit. False if it is not.
  Result<bool> apply_if_own();
  /// Ends forwarding because the primary has let another writer in. Errc::position if an accepted local
  /// commit had to be logged first.
  Result<void> yield_to_primary();
  /// Takes and keeps WRITE if no client holds it, so that a busy client cannot begin another commit. Returns
  /// true once every accepted commit is logged too.
  bool lock_between_clients();
  /// Refuses new commits, logs the last accepted one and takes WRITE. Errc::busy after `wait_ms`.
  Result<void> end(int wait_ms);
  /// Ends forwarding after the files have been closed.
  void abandon();

 private:
  void transition(State to) REQUIRES(database_.commit_mutex());
  Result<void> pin_wal();
  Result<void> adopt_written(bool locked);
  std::shared_ptr<const File> wal_file() const EXCLUDES(wal_mutex_);
  Result<std::optional<LocalCommit>> make_change_set(OwnCommit next, const WalAfterWrite& wal)
      REQUIRES(database_.commit_mutex());
  Result<void> apply_between_clients();
  Result<void> log_published(std::uint32_t mx_frame);
  Result<void> log_own();
  Result<void> log_own_image();

  ReplicaFiles& files_;
  Checkpointer& checkpointer_;
  DivergenceTracker& divergence_;
  ChangeSetApplier& applier_;
  ReplicaContext& context_ = files_.context();
  Database& database_ = files_.database();
  ReplicaHealth& health_ = files_.health();
  const std::string& name_ = database_.name();
  std::atomic<State> state_{State::off};
  std::atomic<bool> awaits_response_{false};  ///< from make_commit() until commit_ended()
  Epoch epoch_ GUARDED_BY(database_.commit_mutex());
  std::uint32_t pinned_mark_ = 0;  ///< the read mark that pin_wal() locked
  OwnCommitSlot own_{context_.store.fs()};
  mutable Mutex wal_mutex_;
  std::shared_ptr<const File> wal_ GUARDED_BY(wal_mutex_);
};

}  // namespace sluice::storage::apply
