// Gated commits (DESIGN §3): who decides whether a commit counts. Capture asks before SQLite may publish it;
// the answer comes from whoever knows what the other members hold (replication/sender/quorum.h).
#pragma once

#include <string>
#include <string_view>

#include "base/clock.h"
#include "base/errors.h"
#include "storage/ids.h"

namespace sluice::storage {

/// Thread-safe.
class CommitGate {
 public:
  virtual ~CommitGate() = default;

  /// Do commits of this database wait for other members? The same answer for as long as the node runs.
  virtual bool gates(std::string_view database) const = 0;
  /// How long one commit may wait.
  virtual Duration timeout() const = 0;
  /// Returns when enough members hold the database up to `txid` durably; the caller has seen to this one. An
  /// error: they do not, or it is not known. Blocks until `deadline` at most: on a thread that may.
  virtual Result<void> wait(const std::string& database, Txid txid, MonotonicTime deadline) = 0;
};

}  // namespace sluice::storage
