// The list of restore points whose commits a failover has discarded (docs/internals/formats.md). It is in the
// store, so that every later primary reports them too.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "backup/store/object_store.h"

namespace sluice::backup {

/// A restore point with commits that the cluster lost in a failover.
struct DiscardedPoint {
  std::string database;
  std::int64_t timestamp_ms = 0;  ///< of the point
  std::int64_t found_ms = 0;      ///< when a primary noticed the loss
};

/// Adds `point` to the list. Adding it again has no effect.
Result<void> add_discarded_point(ObjectStore& store, const DiscardedPoint& point);
/// Returns the list, and removes the entries that the store received before `oldest_ms`.
Result<std::vector<DiscardedPoint>> read_discarded_points(ObjectStore& store, std::int64_t oldest_ms);

}  // namespace sluice::backup
