#include "backup/maintenance/retention.h"

#include <algorithm>

namespace sluice::backup {

std::vector<Expiry> expiries(const Catalog& catalog, bool is_deleted, const Policy& policy) {
  const std::vector<Object> uploads = catalog.level(0);
  const std::vector<Object> compacted = catalog.level(1);
  const std::vector<Object> snapshots = catalog.level(kSnapshotLevel);
  const auto superseded_ms = [&](const Object& object) {
    if (object.level == 0 && object.max == uploads.back().max) return kNever;
    std::int64_t at_ms = kNever;
    const Txid needed = object.level == kSnapshotLevel ? object.max.next() : object.max;
    if (const auto snapshot = std::ranges::lower_bound(snapshots, needed, {}, &Object::max);
        snapshot != snapshots.end())
      at_ms = snapshot->stored_ms + policy.retention_ms;
    const auto merged = std::ranges::lower_bound(compacted, object.max, {}, &Object::max);
    if (object.level == 0 && merged != compacted.end() && merged->min <= object.min)
      at_ms = std::min(at_ms, merged->stored_ms + policy.level0_retention_ms);
    return at_ms;
  };
  const std::int64_t all_ms =
      is_deleted && !catalog.empty() ? catalog.objects().rbegin()->stored_ms + policy.retention_ms : kNever;
  std::vector<Expiry> result;
  for (const Object& object : catalog.objects())
    result.push_back({object, policy.retention_ms == 0 ? kNever : std::min(all_ms, superseded_ms(object))});
  return result;
}

}  // namespace sluice::backup
