#pragma once

#include <map>

#include "replication/tokens/token_holder.h"
#include "storage/replica/forwarding_database.h"
#include "storage/replica/replica.h"

namespace sluice::server {

/// Delegates a replica's write locks to its clients during their transactions, and forwards their commits
/// (storage/replica/forwarding_database.h). Thread-safe.
class LockDelegations {
 public:
  explicit LockDelegations(replication::TokenHolder& tokens);

  /// Call after TokenHolder::begin_transaction(). On an error, it ends that transaction.
  Result<void> delegate(std::shared_ptr<storage::ReplicaDatabase> database, std::uint64_t owner, Epoch epoch)
      EXCLUDES(mutex_);
  /// Ends the delegation to `owner`, and calls TokenHolder::end_transaction(). A client that still has the
  /// lock after `wait_ms` cannot commit, and the timer takes the lock back once the client releases it.
  void reclaim(const std::string& name, std::uint64_t owner, int wait_ms) EXCLUDES(mutex_);
  /// Makes every client's further writes fail.
  void refuse_all() EXCLUDES(mutex_);
  /// Forgets the delegations. No background work runs afterwards.
  void stop() EXCLUDES(mutex_);

  // These two are fast enough for a FUSE worker.
  bool may_write(std::string_view name) const EXCLUDES(mutex_);
  bool ends_commit(std::string_view name, std::uint64_t offset, ByteView data) const EXCLUDES(mutex_);
  /// Call before such a write to the WAL. Returns once the primary has committed and this node has logged the
  /// transaction. After an error the outcome is unknown, and the delegation allows no further write.
  Result<void> commit(const std::string& name, std::uint64_t offset, ByteView data) EXCLUDES(mutex_);

 private:
  enum class State {
    open,
    refusing,    ///< writes fail
    reclaiming,  ///< the same, after reclaim(); the timer waits for the lock
    retrying,    ///< the timer is trying to take the lock; a new delegation waits for the result
  };
  using DatabasePtr = std::shared_ptr<storage::ForwardingDatabase>;
  struct Delegation {
    DatabasePtr database;
    std::uint64_t owner = 0;
    State state = State::open;
  };

  DatabasePtr find_open(std::string_view name) const EXCLUDES(mutex_);
  Result<void> forward(const std::string& name, storage::ForwardingDatabase& database, std::uint64_t offset,
                       ByteView data);
  bool is_retrying(const std::string& name) const REQUIRES(mutex_);
  void retry_reclaim(const std::string& name) EXCLUDES(mutex_);

  replication::TokenHolder& tokens_;
  mutable Mutex mutex_{"LockDelegations"};
  CondVar retried_;
  std::map<std::string, Delegation, std::less<>> delegations_ GUARDED_BY(mutex_);
  Scheduler timer_;  ///< last, because its thread uses the others
};

}  // namespace sluice::server
