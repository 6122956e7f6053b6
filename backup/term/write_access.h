#pragma once

#include "backup/owner/ownership.h"
#include "backup/term/term_parts.h"

namespace sluice::backup {

/// Decides whether this node may write the store, and prepares that once. All calls block. Thread-safe.
class WriteAccess {
 public:
  /// See Destination::Options for `check_lease`, which may be empty.
  WriteAccess(const TermParts& parts, const Claimant& claimant, StoreRank rank,
              std::function<Result<void>()> check_lease)
      : p_(parts),
        check_lease_(std::move(check_lease)),
        ownership_(p_.remote, p_.local, claimant, Ownership::Standing::leading, rank) {}

  /// Call before a write. While the store fails, the uploads of many databases share one attempt.
  Result<void> prepare() EXCLUDES(mutex_);
  /// Makes the next prepare() ask the store. Does not block.
  void forget_failure();
  /// The part of prepare() that an expiry needs. Unlike the rest, it works on a full store.
  Result<void> check_may_write();
  /// Tests whether the store takes a small write now.
  bool takes_writes();
  /// Asks the store for a successor, and then runs `beat`, which extends this node's ownership. If that
  /// returns Errc::busy, as during the first upload, a new claim is the sign of life.
  Result<void> renew(FunctionRef<Result<void>()> beat);
  /// Claims the backup once its owner has ended.
  Result<void> take_over(const Cancelled& cancelled) EXCLUDES(mutex_);
  Result<void> release() { return ownership_.release(); }

 private:
  Result<void> check_lease() const;
  Result<void> note_ownership(Result<void> held);

  const TermParts& p_;
  const std::function<Result<void>()> check_lease_;
  Ownership ownership_;
  Mutex mutex_{"WriteAccess"};
  Result<void> prepared_ GUARDED_BY(mutex_) = make_error(Errc::unavailable, "");
  std::atomic<MonotonicTime> prepare_again_{};
};

}  // namespace sluice::backup
