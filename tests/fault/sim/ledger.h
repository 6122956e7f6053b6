// What applications were told, and what must therefore be true.
#pragma once

#include <cstdint>
#include <map>
#include <set>
#include <string>

#include "storage/ids.h"
#include "tests/fault/sim/scheduler.h"

namespace sluice::sim {

/// One transaction: line `number` of its database.
struct Transaction {
  std::string database;
  std::int64_t number = 0;
  std::uint64_t tag = 0;  ///< nobody else's
  std::size_t node = 0;
  Epoch epoch;
  Time began{};
};

class Ledger {
 public:
  bool applications_write = true;
  bool quorum = true;

  std::uint64_t next_tag() { return ++tags_; }
  /// COMMIT has succeeded. `excused`: its process had just been stopped, see docs/GUARANTEES.md.
  void acknowledge(const Transaction& done, bool excused);
  /// The same on a replica, with the primary's leave.
  void acknowledge_halted(const Transaction& done) { acknowledged_[done.tag] = done; }
  const std::map<std::uint64_t, Transaction>& acknowledged() const { return acknowledged_; }

  /// The first rule that was broken; empty: none.
  const std::string& violation() const { return violation_; }
  void violate(const std::string& what);

 private:
  std::uint64_t tags_ = 0;
  std::map<std::uint64_t, Transaction> acknowledged_;
  std::map<Epoch, std::pair<std::size_t, Time>> epochs_;  ///< whose, and its first success
  std::string violation_;
};

}  // namespace sluice::sim
