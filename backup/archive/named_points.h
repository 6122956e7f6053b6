// The named points of version 0.2. Each one is a complete backup with a single state, in a directory of its
// own, and a marker lists it (docs/internals/formats.md). Newer named points are in the History.
#pragma once

#include <string>
#include <vector>

#include "backup/store/object_store.h"

namespace sluice::backup {

struct NamedPoint {
  std::string name;  ///< empty for a kept point in a status
  std::int64_t time_ms = 0;
  bool is_lost = false;
};

/// The directory of the point's backup, relative to the store's root, without a final slash.
std::string named_point_directory(const std::string& name);

// These functions block on the store.

/// Oldest first. Takes one request.
Result<std::vector<NamedPoint>> list_named_points(ObjectStore& store);
/// Also removes what an interrupted creation or removal has left. Returns false if there was nothing.
Result<bool> remove_named_point(ObjectStore& store, const std::string& name);

}  // namespace sluice::backup
