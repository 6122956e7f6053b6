// Records the commits acknowledged to applications and checks them against the invariants.
#pragma once

#include <cstdint>
#include <map>
#include <set>
#include <string>

#include "storage/types/ids.h"
#include "tests/fault/sim/scheduler.h"

namespace sluice::sim {

/// One transaction: line `number` of its database.
struct Transaction {
  std::string database;
  std::int64_t number = 0;
  std::uint64_t tag = 0;  ///< unique
  std::size_t node = 0;
  bool on_replica = false;  ///< from its beginning to its end
  Epoch epoch;
  Time began{};
};

class Ledger {
 public:
  bool applications_write = true;
  bool forward = false;          ///< see Options
  bool replicas_create = false;  ///< the replicas create the databases, instead of the primary

  std::uint64_t next_tag() { return ++tags_; }
  /// Records a successful COMMIT. `excused` means that the process had just been suspended (see
  /// docs/reference/guarantees.md).
  void acknowledge(const Transaction& done, bool excused);
  /// Records a successful COMMIT that the node may have forwarded to the primary.
  void acknowledge_forwarded(const Transaction& done) { acknowledged_[done.tag] = done; }
  /// Records a transaction that must not take effect: it failed before COMMIT, or with SQLITE_BUSY. After any
  /// other error in COMMIT, the outcome is unknown.
  void abort(const Transaction& failed) { aborted_[failed.tag] = failed; }
  const std::map<std::uint64_t, Transaction>& aborted() const { return aborted_; }
  const std::map<std::uint64_t, Transaction>& acknowledged() const { return acknowledged_; }

  /// Returns the first violation, or "".
  const std::string& violation() const { return violation_; }
  void violate(const std::string& what);

 private:
  std::uint64_t tags_ = 0;
  std::map<std::uint64_t, Transaction> acknowledged_;
  std::map<std::uint64_t, Transaction> aborted_;
  std::map<Epoch, std::pair<std::size_t, Time>> epochs_;  ///< each epoch's primary and first commit time
  std::string violation_;
};

}  // namespace sluice::sim
