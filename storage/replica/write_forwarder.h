#pragma once

#include "storage/replica/change_set_applier.h"
#include "storage/replica/forwarding_database.h"
#include "storage/sqlite/wal_commit.h"

namespace sluice::storage {

struct WalAfterWrite;

/// Implements ForwardingDatabase, which documents the methods of the same name.
class WriteForwarder {
 public:
  enum class State {
    off,
    delegated,  ///< clients may commit
    refusing,   ///< commits are refused, but a client may still hold the lock
  };
  static bool can_transition(State from, State to);

  WriteForwarder(ReplicaFiles& files, Checkpointer& checkpointer, DivergenceTracker& divergence,
                 ChangeSetApplier& applier)
      : files_(files), checkpointer_(checkpointer), divergence_(divergence), applier_(applier) {}

  // Thread-safe.
  bool active() const { return state_ != State::off; }
  Result<bool> ends_commit(std::uint64_t offset, ByteView data) const;
  Result<std::shared_ptr<const CommitImage>> make_commit(std::uint64_t offset, ByteView data);
  LocalCommitState local_commit() const { return commit_state_; }
  void refuse_commits();
  /// Call when a change set cannot be logged. A client must not keep the token while it waits in vain.
  void fail_sent_commit() {
    if (commit_state_ == LocalCommitState::sent) refuse_commits();
  }

  // The caller holds the apply mutex.
  Result<void> delegate(Epoch epoch);
  /// Logs the incoming change set if it is the commit that a client is waiting for. False if it is not.
  Result<bool> log_if_local();
  /// Refuses new commits, takes WRITE and applies the last commit. Errc::busy after `wait_ms`.
  Result<void> reclaim(int wait_ms);
  /// Ends the delegation after the files have been closed.
  void abandon();

 private:
  struct LocalCommit {
    std::shared_ptr<const CommitImage> image;
    Pos pos;
    std::uint32_t page_count = 0;
    sqlite::WalIndexHeader before;  ///< the published state before the commit
    sqlite::WalPosition end;        ///< its last frame
  };

  void transition(State to) REQUIRES(database_.commit_mutex());
  void set_commit_state(LocalCommitState state) REQUIRES(database_.commit_mutex());
  std::shared_ptr<const File> wal_file() const EXCLUDES(wal_mutex_);
  Result<void> make_change_set(LocalCommit& commit, const WalAfterWrite& wal)
      REQUIRES(database_.commit_mutex());
  Result<bool> is_published();
  Result<void> adopt_published();
  Result<void> publish_for_client();
  Result<void> apply_locked();
  void report_applied();

  ReplicaFiles& files_;
  Checkpointer& checkpointer_;
  DivergenceTracker& divergence_;
  ChangeSetApplier& applier_;
  ReplicaContext& context_ = files_.context();
  Database& database_ = files_.database();
  ReplicaHealth& health_ = files_.health();
  const std::string& name_ = database_.name();
  // Both change under the commit lock.
  std::atomic<State> state_{State::off};
  std::atomic<LocalCommitState> commit_state_{LocalCommitState::none};
  /// Set while commit_state_ is `sent` or `logged`. In `logged`, the apply mutex suffices for reading it.
  LocalCommit commit_;
  Epoch epoch_ GUARDED_BY(database_.commit_mutex());
  mutable Mutex wal_mutex_{"WriteForwarder.wal"};
  std::shared_ptr<const File> wal_ GUARDED_BY(wal_mutex_);
  mutable sqlite::CommitDetector detector_;
};

}  // namespace sluice::storage
