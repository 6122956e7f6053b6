#pragma once

#include <cstdint>
#include <limits>
#include <vector>

#include "backup/archive/catalog.h"
#include "backup/archive/policy.h"

namespace sluice::backup {

inline constexpr std::int64_t kNever = std::numeric_limits<std::int64_t>::max();

struct Expiry {
  Object object;
  std::int64_t at_ms = kNever;
};

/// Returns each object with the time from which it may be deleted, oldest object first.
///  - A snapshot supersedes all earlier objects once it is as old as the retention period.
///  - An object of level 0 goes soon after level 1 has its pages. Level 1 leaves out lone and pinned uploads.
///  - The last object of level 0 stays, because it keeps another writer from taking its TXID (I15).
///  - If the database `is_deleted`, all objects go one retention period after the deletion.
std::vector<Expiry> expiries(const Catalog& catalog, bool is_deleted, const Policy& policy);

}  // namespace sluice::backup
