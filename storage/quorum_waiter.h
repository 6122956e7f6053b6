// The interface for quorum commits (decision 0010). Capture waits for the quorum before SQLite may publish a
// commit. replication/sender/quorum.h implements it.
#pragma once

#include <string>
#include <string_view>

#include "base/clock.h"
#include "base/errors.h"
#include "storage/types/ids.h"

namespace sluice::storage {

/// Thread-safe.
class QuorumWaiter {
 public:
  virtual ~QuorumWaiter() = default;

  /// True if commits to this database wait for other members. Constant while the node runs.
  virtual bool needs_quorum(std::string_view database) const = 0;
  /// How long one commit may wait.
  virtual Duration timeout() const = 0;
  /// Blocks until enough members have synced the database up to `txid`, or until `deadline`. The caller must
  /// have synced the local copy. After an error, other members may or may not have the commit.
  virtual Result<void> wait(const std::string& database, Txid txid, MonotonicTime deadline) = 0;
};

}  // namespace sluice::storage
