// Write forwarding: a replica's clients write a database while the node holds its halt lock (decision 0011).
//
// A client commits into the local WAL. The write that completes its commit frame blocks until the primary has
// accepted the change set; then SQLite publishes it. The replica logs the change set when it comes back in
// the replication stream.
#pragma once

#include <optional>
#include <string>

#include "base/clock.h"
#include "storage/replica/replica.h"

namespace sluice::storage {

/// A transaction that a client is about to commit.
struct LocalCommit {
  IncomingChangeSet head;
  std::string image;  ///< path of the LTX file (Marker::forwarded_commit)
};

enum class CommitOutcome {
  accepted,  ///< the primary has it durably
  refused,
  unknown,  ///< the primary did not answer; the client gets an error
};

/// Implemented by a Replica's databases. Thread-safe. Only ends_commit() may be called on a FUSE worker.
class ForwardingDatabase {
 public:
  virtual ~ForwardingDatabase() = default;

  /// Lets clients commit, provided that the mount allows their writes. Errc::position if the database is not
  /// at `pos`; Errc::unavailable if it has no usable content.
  virtual Result<void> begin_forwarding(const Pos& pos, Epoch epoch) = 0;
  /// True if this write to the WAL completes a commit frame.
  virtual Result<bool> ends_commit(std::uint64_t offset, ByteView data) const = 0;
  /// Builds the change set before such a write; the caller then calls commit_ended(). Returns nullopt if
  /// nothing changes or the write was already accepted. Errc::read_only if forwarding has ended.
  virtual Result<std::optional<LocalCommit>> make_commit(std::uint64_t offset, ByteView data,
                                                         MonotonicTime deadline) = 0;
  virtual void commit_ended(CommitOutcome outcome) = 0;
  /// Ends forwarding and logs any accepted commit, even if the primary is gone. Waits `wait_ms` for a gap
  /// between transactions, then refuses commits and waits as long again. Errc::busy if a transaction is still
  /// open; the caller should retry.
  virtual Result<void> end_forwarding(int wait_ms) = 0;
};

}  // namespace sluice::storage
