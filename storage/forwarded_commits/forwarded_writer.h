// Commits the transactions of replicas' clients on the primary (decision 0023).
//
// It acts as an ordinary SQLite connection: it takes the write locks, writes the WAL or a journal, and runs
// checkpoints, all through the mount. Capture, quorums and crash recovery therefore need no special case.
#pragma once

#include <functional>
#include <memory>
#include <optional>
#include <string>

#include "base/clock.h"
#include "storage/quorum_waiter.h"
#include "storage/recovery/role_change_locks.h"
#include "storage/replica/commit_image.h"
#include "storage/wal/backfill.h"

namespace sluice::storage {

/// The writer of one database. The caller serializes all calls except refuse_commits(). The destructor
/// releases the locks.
class ForwardedWriter {
 public:
  virtual ~ForwardedWriter() = default;

  /// Takes the write locks and returns the position, or Pos{} if the database does not exist. Waits for write
  /// transactions to end, for a quorum to have the position and, in rollback mode, for readers too.
  /// Errc::busy or Errc::deadline on timeout. In rollback mode, a mount that serves locks keeps none until
  /// the commit, because its own clients wait for the token. Errc::unsupported if the file is not replicated.
  virtual Result<Pos> lock(MonotonicTime deadline) = 0;
  /// Releases the write locks, and keeps the files open.
  virtual void unlock() = 0;
  /// Commits a change set, or writes a whole database. Returns the new position once the commit is durable,
  /// on a quorum if `sync` requires one. After an error the commit may or may not exist, and the writer must
  /// be destroyed.
  virtual Result<Pos> commit(const CommitImage& image, const std::optional<NewDatabase>& creation) = 0;
  /// Backfills the WAL as far as readers allow. True if the database file is complete. Needs the locks.
  virtual bool checkpoint() = 0;
  /// The same, if the WAL has grown enough. The primary may have no local writer that would do it.
  virtual void checkpoint_if_due() = 0;
  /// Like checkpoint(), but takes the locks if they are free.
  virtual void checkpoint_before_close() {}
  /// Refuses further commits. Waits only for one that is past its point of no return.
  virtual void refuse_commits() = 0;
};

class WalIndexProcess;

struct ForwardedWriterParts {
  Store& store;
  MountAccess& access;
  WalIndexProcess* wal_index_process;  ///< nullptr with passthrough
  /// Durably captures all commits. Errc::not_found if capture does not know the database.
  std::function<Result<void>(const std::string& name)> capture;
  /// Call after `capture`. Fails if the database's files still have content that its log lacks (I14).
  std::function<Result<void>(const std::string& name)> check_logged;
  QuorumWaiter* quorum = nullptr;  ///< nullptr if all commits are asynchronous
};

std::unique_ptr<ForwardedWriter> make_forwarded_writer(const ForwardedWriterParts& parts, std::string name);

}  // namespace sluice::storage
