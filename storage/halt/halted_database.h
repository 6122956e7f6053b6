// A primary's database that only another node may change for a while: the halt lock
// (docs/decisions/0011-halt-lock.md).
//
// To capture it is the database's one writer: SQLite's write locks are held, and what the other node commits
// is appended to the WAL and published as SQLite would do it. So nothing else has to know of it, and a crash
// leaves what a crash of any writer leaves.
#pragma once

#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "base/clock.h"
#include "storage/ltx/decoder.h"
#include "storage/role/role_change_locks.h"

namespace sluice::storage::apply {

class WalIndexProcess;
class LiveIndex;
class WalWriter;

/// Thread-safe. The locks are given back when it goes.
class HaltedDatabase {
 public:
  struct Parts {
    Store& store;
    MountAccess& access;
    WalIndexProcess* wal_index_process;  ///< nullptr with passthrough
    /// Captures what is committed, durably.
    std::function<Result<void>(const std::string& name)> capture;
  };

  /// Waits for transactions under way, and, if the database is in rollback mode, for a moment without
  /// readers. Errc::busy, Errc::deadline: there was none; Errc::not_found.
  static Result<std::unique_ptr<HaltedDatabase>> take(const Parts& parts, const std::string& name,
                                                      MonotonicTime deadline);
  ~HaltedDatabase();

  /// Of all that was committed.
  Pos pos() const { return database_->pos(); }
  /// Commits the change set in the LTX file at `path`; returns when it is captured and durable. Once more is
  /// no error. Errc::position: it is not made for what is here; Errc::corrupt; Errc::stale_epoch: after
  /// end(). Any other error: it may have been committed, ask again.
  Result<void> commit(const std::string& path) EXCLUDES(commit_mutex_, publish_mutex_);
  /// Nothing is committed any more. Does not wait for a commit that is being checked.
  void end() EXCLUDES(publish_mutex_);

 private:
  HaltedDatabase(const Parts& parts, std::shared_ptr<Database> database);
  Result<void> attach(LockedFiles held, MonotonicTime deadline);
  Result<void> publish(const ltx::Source& image, const IncomingChangeSet& head) REQUIRES(commit_mutex_)
      EXCLUDES(publish_mutex_);
  Result<void> settle() REQUIRES(commit_mutex_);

  const Parts parts_;
  const std::shared_ptr<Database> database_;
  LockedFiles held_;
  std::unique_ptr<LiveIndex> index_;
  std::unique_ptr<WalWriter> writer_;  ///< goes first
  Mutex commit_mutex_;
  Pos published_ GUARDED_BY(commit_mutex_);
  bool settled_ GUARDED_BY(commit_mutex_) = true;  ///< what is published is captured and durable
  Bytes scratch_ GUARDED_BY(commit_mutex_);
  Mutex publish_mutex_;
  bool ended_ GUARDED_BY(publish_mutex_) = false;
};

}  // namespace sluice::storage::apply
