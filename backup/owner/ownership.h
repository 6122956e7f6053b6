#pragma once

#include "backup/owner/owner_watch.h"
#include "base/mutex.h"
#include "storage/store.h"

namespace sluice::backup {

/// True for the errors by which an Ownership says that the backup is not this node's.
inline bool is_owned_elsewhere(const Error& error) {
  return error.code == Errc::in_use || error.code == Errc::busy || error.code == Errc::position;
}

/// Follows the message of such an error.
inline constexpr const char* kHowToContinue =
    "; use another URL, or stop that server and run `sluice repair backup` to continue it with this node's "
    "data";

/// The place of a store among those of a node.
enum class StoreRank { first, further };

/// One node's claim to one store (I25). The functions block on the store, and have the errors of
/// OwnerWatch::check_ended(). Thread-safe.
class Ownership {
 public:
  enum class Standing {
    starting,
    leading,  ///< the node's last epoch is its running term
  };

  /// The references outlive it.
  Ownership(ObjectStore& store, const storage::Store& local, Claimant self, Standing standing,
            StoreRank rank = StoreRank::first)
      : store_(store), local_(local), self_(std::move(self)), standing_(standing), rank_(rank) {}

  /// Succeeds if the node may continue the backup with its own data. Changes no claim.
  ///   Errc::position     another cluster has continued the backup
  ///   Errc::stale_epoch  a later primary of this cluster has claimed it
  /// Also succeeds for a further store that this cluster has never owned.
  Result<void> check() EXCLUDES(mutex_);
  /// Like check(), and then claims the backup. Makes no request within the ownership_period().
  /// Errc::invalid_argument if such a store is another's.
  Result<void> hold() EXCLUDES(mutex_);
  /// Claims the backup whatever it has, for a node that restores or replaces that.
  Result<void> take_over() EXCLUDES(mutex_);
  /// Like hold(), but always asks the store.
  Result<void> confirm() EXCLUDES(mutex_);
  /// Begins another period, after a confirm() and a heartbeat that have both followed `began`.
  void note_heartbeat(MonotonicTime began) EXCLUDES(mutex_);
  /// The sign of life of a node that writes no heartbeats yet. Does nothing in the first half of a period.
  Result<void> renew() EXCLUDES(mutex_);
  /// Lets a successor take over at once. The node must upload nothing afterwards.
  Result<void> release() EXCLUDES(mutex_);

 private:
  enum class Intent { continue_backup, take_over };

  bool is_own(const Claim& claim) const;
  /// True for a further store that this cluster has never owned.
  bool is_unrelated(const Claim& claim) const;
  Result<void> check(const Claim& claim, Intent intent) REQUIRES(mutex_);
  Result<void> acquire(Intent intent) REQUIRES(mutex_);
  Result<void> confirm(Intent intent) REQUIRES(mutex_);
  Claim own_claim(std::uint64_t number) const REQUIRES(mutex_);

  ObjectStore& store_;
  const storage::Store& local_;
  const Claimant self_;
  const Standing standing_;
  const StoreRank rank_;
  const std::shared_ptr<const storage::Lineage> lineage_ = local_.epochs().lineage();
  std::atomic<MonotonicTime> held_until_{
      kLongAgo};              ///< read without the mutex, so that uploads need not wait
  Mutex mutex_{"Ownership"};  ///< held during requests
  OwnerWatch watch_ GUARDED_BY(mutex_){store_, local_.clock()};
  std::optional<std::uint64_t> number_ GUARDED_BY(mutex_);  ///< of the claim under which the node writes
  std::vector<std::uint64_t> former_clusters_ GUARDED_BY(mutex_);
  bool is_released_ GUARDED_BY(mutex_) = false;
};

}  // namespace sluice::backup
