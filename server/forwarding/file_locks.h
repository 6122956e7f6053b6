// The primary's table of the locks that the clients of all nodes hold on ordinary files (decision 0046).
#pragma once

#include <functional>
#include <list>
#include <map>
#include <unordered_set>

#include "base/clock.h"
#include "base/mutex.h"
#include "replication/tokens/forwarding_peer.h"
#include "storage/tree/file_lock.h"

namespace sluice::server {

/// The request for a lock of a client of `node`.
replication::NameRequest lock_request(storage::FileLock lock, storage::LockPurpose purpose, NodeId node);

/// Thread-safe, and never blocks. A `peer` of nullptr is the primary itself.
class FileLocks {
 public:
  using Peer = const replication::ForwardingPeer*;
  /// The time that nodes get to confirm their clients' locks, after a reconnection or with a new primary.
  static constexpr Duration kGracePeriod = std::chrono::seconds(2);

  explicit FileLocks(const Clock& clock) : clock_(clock) {}

  /// For a new primary, whose predecessor may have granted locks on all files except those for which `is_new`
  /// holds. That function must not block.
  void begin_grace_period(std::function<bool(std::uint64_t file)> is_new) EXCLUDES(mutex_);
  /// Replaces the ranges of the lock's owner, except for LockPurpose::test. Returns 0 or an errno:
  ///   EAGAIN  another owner has a conflicting lock, or has waited longer
  ///   EBUSY   ask again, because a grace period is running
  ///   ENOLCK  the lock to confirm is lost, or the table is full
  int set(Peer peer, const storage::FileLock& lock, storage::LockPurpose purpose) EXCLUDES(mutex_);
  /// After the grace period, the locks of `peer` give way to conflicting requests.
  void disconnected(Peer peer) EXCLUDES(mutex_);

 private:
  struct Holder {
    storage::FileLock lock;
    Peer peer = nullptr;
    MonotonicTime expires = MonotonicTime::max();
    bool is_connected() const { return expires == MonotonicTime::max(); }
  };
  struct File {
    std::list<Holder> holders;
    std::optional<Holder> first_waiter;
  };

  int decide(File& file, const storage::FileLock& lock, storage::LockPurpose purpose) REQUIRES(mutex_);

  const Clock& clock_;
  Mutex mutex_{"FileLocks"};
  MonotonicTime grace_ends_ GUARDED_BY(mutex_) = kLongAgo;
  std::function<bool(std::uint64_t file)> is_new_ GUARDED_BY(mutex_);
  std::map<std::uint64_t, File> files_ GUARDED_BY(mutex_);
  /// The files on which this primary has granted a new lock. It cannot confirm an earlier one.
  std::unordered_set<std::uint64_t> granted_ GUARDED_BY(mutex_);
  bool has_forgotten_grants_ GUARDED_BY(mutex_) = false;
};

}  // namespace sluice::server
