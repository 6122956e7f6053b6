// The databases that a replica knows to exist, in its cluster or its backup, although it has no copy. If the
// node becomes the primary without one of them, it withholds that name, so that no application starts the
// database anew.
#pragma once

#include <string>
#include <vector>

#include "storage/store.h"

namespace sluice::storage {

// The changes are durable. The caller serializes them.

/// Adds `names` to the list.
Result<void> add_missing_databases(const Store& store, const std::vector<std::string>& names);
/// Replaces the list. For a replica that has all other databases of its primary.
Result<void> set_missing_databases(const Store& store, const std::vector<std::string>& names);
/// Fails if a listed database has not arrived.
Result<void> check_has_all_databases(const Store& store);
/// Calls Store::withhold() for each listed database that has not arrived, and removes the list.
Result<void> withhold_missing_databases(Store& store);

}  // namespace sluice::storage
