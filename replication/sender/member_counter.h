#pragma once

#include <cstdint>

#include "base/clock.h"
#include "storage/epoch_store.h"

namespace sluice::replication {

/// I7: chooses the values of one member's counter during one connection (decision 0018). The counter rises
/// after the member has stored any change, even if it lags in other databases. An earlier copy of its disk
/// therefore has a lower value than the cluster record. Not thread-safe.
class MemberCounter {
 public:
  /// The value that the member is to store, or 0.
  std::uint64_t value() const { return value_; }
  /// Call when the member acknowledges a change.
  void note_change() { has_changed_ = true; }

  /// `stored` is the member's value, and `recorded` the cluster record's. `has_caught_up`: the member has
  /// synced everything that the primary had when this connection began. Returns true if value() has risen.
  bool advance(std::uint64_t stored, std::uint64_t recorded, bool has_caught_up, MonotonicTime now) {
    if (stored < value_) return false;  // the member is still writing the last value
    if (stored < recorded) {
      // The member runs on an old copy of its disk, and may lack changes that it had acknowledged.
      if (has_caught_up) value_ = recorded;
      return has_caught_up;
    }
    if (!has_changed_ || now < next_due_) return false;
    has_changed_ = false;
    next_due_ = now + storage::kCounterInterval;
    value_ = stored + 1;
    return true;
  }

 private:
  std::uint64_t value_ = 0;
  bool has_changed_ = true;  ///< the previous connection may have ended just after a change
  MonotonicTime next_due_ = kLongAgo;
};

}  // namespace sluice::replication
