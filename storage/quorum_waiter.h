// The interface for quorum commits (decision 0010). Capture waits for the quorum before SQLite may publish a
// commit. replication/sender/quorum.h implements it.
#pragma once

#include <string>
#include <string_view>

#include "base/clock.h"
#include "base/errors.h"
#include "storage/tree/manifest/manifest.h"
#include "storage/types/ids.h"
#include "storage/types/sync_mode.h"

namespace sluice::storage {

/// Thread-safe.
class QuorumWaiter {
 public:
  virtual ~QuorumWaiter() = default;

  /// The members that must store a change of `path`. Constant during one epoch.
  virtual SyncMode needed(std::string_view path) const = 0;
  /// True if commits to this database wait for other members.
  bool needs_quorum(std::string_view database) const { return needed(database).waits(); }
  /// How long a change may wait without progress.
  virtual Duration timeout() const = 0;
  /// Blocks until enough members have synced the database up to `txid`, or until `deadline`. The caller must
  /// have synced the local copy. After an error, other members may or may not have the commit.
  virtual Result<void> wait(const std::string& database, Txid txid, MonotonicTime deadline) = 0;
  /// The time until which the members' progress extends a wait for `txid`: timeout() after the last moment at
  /// which enough members either had it or were receiving the database. In the past if too few are, or if
  /// nothing is missing. Does not block.
  virtual MonotonicTime progress_deadline(const std::string& database, Txid txid) = 0;

  // The remaining functions serve changes of the tree (fuse/tree_quorum.h).

  /// Like wait(), for any database. Waits for timeout(), and then as long as progress_deadline() allows.
  virtual Result<void> wait_for_database(const std::string& database, Txid txid, SyncMode mode) = 0;
  /// Blocks until enough members have synced the manifest up to `end`. Waits for timeout(), and then as long
  /// as they are receiving files.
  virtual Result<void> wait_for_manifest(Manifest::Cursor end, SyncMode mode) = 0;
  /// True once these two waits fail with Errc::cancelled, because the node is stepping down or stopping.
  virtual bool are_tree_changes_cancelled() const = 0;
};

}  // namespace sluice::storage
