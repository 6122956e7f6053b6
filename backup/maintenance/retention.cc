#include "backup/maintenance/retention.h"

#include <algorithm>

namespace sluice::backup {

std::vector<Expiry> merged_uploads(const Catalog& catalog, const Needs& needs, const Policy& policy,
                                   std::int64_t now_ms) {
  const std::vector<Object> uploads = catalog.level(0);
  const std::vector<Object> compacted = catalog.level(1);
  std::vector<Expiry> result;
  for (const Object& upload : uploads) {
    const auto merged = std::ranges::lower_bound(compacted, upload.max, {}, &Object::max);
    if (needs.retention_ms == 0 || upload.max == uploads.back().max || merged == compacted.end() ||
        merged->min > upload.min)
      continue;
    const auto leads_to = [&](const std::set<std::uint64_t>& versions) {
      const auto next = versions.lower_bound(upload.max.value());
      return next != versions.end() && *next < merged->max.value();
    };
    if (leads_to(needs.lasting)) continue;
    const std::int64_t due_ms = merged->stored_ms + policy.level0_retention_ms;
    const bool is_needed =
        leads_to(needs.points) || merged->max.value() > needs.known || upload.max.value() >= needs.unlisted;
    result.push_back({upload, is_needed && due_ms <= now_ms ? now_ms + policy.level0_retention_ms : due_ms});
  }
  return result;
}

Expired find_expired(const Catalog& catalog, const Needs& needs) {
  Expired expired{Txid(needs.is_oldest_deleted ? needs.oldest : 0)};
  for (const Object& snapshot : catalog.level(kSnapshotLevel))
    if (snapshot.max.value() <= needs.oldest) expired.end = std::max(expired.end, snapshot.max);
  for (const std::uint64_t version : needs.points)
    if (version < expired.end.value()) expired.kept.emplace_back(version);
  if (!expired.kept.empty() && !needs.is_oldest_deleted) expired.kept.push_back(expired.end);
  return expired;
}

}  // namespace sluice::backup
