#pragma once

#include "storage/capture/context.h"

namespace sluice::storage {

/// Keeps a WAL beside a rollback-mode database for as long as a connection may not have seen it.
///
/// Sluice adds such a WAL for a forwarded write or the replica role, and commits in it may leave the header's
/// change counter as it is. An idle connection validates its cache with that counter, but it also drops the
/// cache when it finds a WAL. So when SQLite removes or empties the WAL, a WAL with only a header takes its
/// place (decision 0016). Thread-safe.
class WalKeeper {
 public:
  WalKeeper(CaptureContext& context, const Database& database) : context_(context), database_(database) {}

  /// Opens the database through the mount, so it must run on a pool and without the commit lock. Returns no
  /// descriptor unless a client holds EXCLUSIVE, as SQLite does while it removes a WAL and `rm` does not.
  UniqueFd open_if_exclusive() const;
  /// Replaces the removal of the WAL. `database` is the result of open_if_exclusive().
  Result<void> replace(UniqueFd database) EXCLUDES(mutex_);
  /// Replaces the truncation of the WAL to zero bytes, at which size SQLite considers it absent.
  Result<void> reset() const;

  /// True from replace() until the client releases EXCLUSIVE. PRAGMA journal_mode looks for a WAL again
  /// before that, and would keep the lock for ever if it found one. Sends no FUSE request.
  bool is_hidden() EXCLUDES(mutex_);
  /// Ends that period early, and closes the descriptor.
  void reveal() EXCLUDES(mutex_);

 private:
  CaptureContext& context_;
  const Database& database_;
  Mutex mutex_{"WalKeeper"};
  UniqueFd probe_ GUARDED_BY(mutex_);  ///< the database file in the mount, while the WAL is hidden
};

}  // namespace sluice::storage
