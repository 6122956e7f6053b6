// Restore points that a user has named, and that stay until the user removes them (decision 0051).
//
// Each one is a complete backup with a single state, in a directory of its own. Compaction and retention
// therefore need not know of it. A marker lists it once it is complete (docs/internals/formats.md).
#pragma once

#include <string>
#include <vector>

#include "backup/store/object_store.h"

namespace sluice::backup {

struct NamedPoint {
  std::string name;
  std::int64_t time_ms = 0;
};

/// The directory of the point's backup, relative to the store's root, without a final slash.
std::string named_point_directory(const std::string& name);

// These functions block on the store.

/// Oldest first. Takes one request.
Result<std::vector<NamedPoint>> list_named_points(ObjectStore& store);
/// Lists a point whose directory is complete.
Result<void> add_named_point(ObjectStore& store, const NamedPoint& point);
/// Also removes what an interrupted creation or removal has left. Returns false if there was nothing.
Result<bool> remove_named_point(ObjectStore& store, const std::string& name);

}  // namespace sluice::backup
