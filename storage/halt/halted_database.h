// A primary's database while a replica holds its halt lock (decision 0011).
//
// This class acts as an ordinary SQLite writer: it holds the write locks and appends the replica's commits to
// the WAL. Capture and crash recovery therefore need no special case.
#pragma once

#include <functional>
#include <memory>
#include <string>

#include "base/clock.h"
#include "storage/ltx/decoder.h"
#include "storage/role/role_change_locks.h"

namespace sluice::storage::apply {

class WalIndexProcess;
class LiveIndex;
class WalWriter;

/// Thread-safe. The destructor releases the locks.
class HaltedDatabase {
 public:
  struct Parts {
    Store& store;
    MountAccess& access;
    WalIndexProcess* wal_index_process;  ///< nullptr with passthrough
    /// Durably captures all commits.
    std::function<Result<void>(const std::string& name)> capture;
  };

  /// Waits for write transactions to end and, in rollback mode, for readers too. Errc::busy or Errc::deadline
  /// on timeout; Errc::not_found.
  static Result<std::unique_ptr<HaltedDatabase>> take(const Parts& parts, const std::string& name,
                                                      MonotonicTime deadline);
  ~HaltedDatabase();

  Pos pos() const { return database_->pos(); }
  /// Commits the LTX file at `path` and returns once it is captured and durable. Repeating the last commit is
  /// harmless. Rejects it with Errc::position, Errc::corrupt or, after end(), Errc::stale_epoch. After any
  /// other error the outcome is unknown, and the caller should retry.
  Result<void> commit(const std::string& path) EXCLUDES(commit_mutex_, publish_mutex_);
  /// Refuses further commits. Does not wait for one that is being verified.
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
  std::unique_ptr<WalWriter> writer_;  ///< destroyed first
  Mutex commit_mutex_;
  Pos published_ GUARDED_BY(commit_mutex_);
  bool settled_ GUARDED_BY(commit_mutex_) = true;  ///< published_ is captured and durable
  Bytes scratch_ GUARDED_BY(commit_mutex_);
  Mutex publish_mutex_;
  bool ended_ GUARDED_BY(publish_mutex_) = false;
};

}  // namespace sluice::storage::apply
