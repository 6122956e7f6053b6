// A replica's database that clients of its node may write for a while: the halt lock
// (docs/decisions/0011-halt-lock.md).
//
// Whoever lends it has the primary's word that nobody else writes it. A client commits into the WAL as SQLite
// does. The write that makes the commit's last frame whole waits until the primary has taken the change set;
// then SQLite publishes it. The replica's log moves when the primary sends the change set back, as it sends
// it to everybody.
#pragma once

#include <optional>
#include <string>

#include "base/clock.h"
#include "storage/replica/replica.h"

namespace sluice::storage {

/// What a client is about to commit.
struct LocalCommit {
  IncomingChangeSet head;
  std::string image;  ///< LTX, a file in DATA/tmp that stays until the commit is in the log
};

enum class CommitOutcome {
  accepted,  ///< the primary has it durably
  refused,
  unknown,  ///< nobody answered; the client is told that it failed
};

/// Implemented by the databases of a Replica. Thread-safe. Nothing here may be called on a FUSE worker, but
/// for ends_commit().
class ForwardingDatabase {
 public:
  virtual ~ForwardingDatabase() = default;

  /// From now on clients can commit, if the file system lets them. Errc::position: the database is not at
  /// `pos`; Errc::unavailable: it has no usable content.
  virtual Result<void> begin_forwarding(const Pos& pos, Epoch epoch) = 0;
  /// Does this write to the -wal make a transaction whole?
  virtual Result<bool> ends_commit(std::uint64_t offset, ByteView data) const = 0;
  /// Before such a write: the change set. Nothing: the transaction changes nothing, or the same write was
  /// accepted already. commit_ended() follows a commit. Errc::read_only: the database is not lent any more.
  virtual Result<std::optional<LocalCommit>> make_commit(std::uint64_t offset, ByteView data,
                                                         MonotonicTime deadline) = 0;
  virtual void commit_ended(CommitOutcome outcome) = 0;
  /// No commit succeeds any more; what was accepted gets into the log, also if the primary is gone. Waits so
  /// long for a moment between two transactions, and as long again for one whose commit is refused.
  /// Errc::busy: a client does not end its transaction; call it again.
  virtual Result<void> take_back(int wait_ms) = 0;
};

}  // namespace sluice::storage
