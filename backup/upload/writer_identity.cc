#include "backup/upload/writer_identity.h"

#include <algorithm>

namespace sluice::backup {

// Elected primaries share one timeline and differ in their epochs. A static primary begins a timeline at each
// start (decision 0018).
WriterIdentity::Relation WriterIdentity::relation(const std::string& database,
                                                  const RestorePoint& point) const {
  if (!point.origin) return Relation::foreign;
  const Origin& origin = *point.origin;
  if (origin.timeline == timeline()) return origin.epoch <= epoch_ ? Relation::ancestor : Relation::successor;
  if (origin.timeline != lineage_.root && std::ranges::count(lineage_.timelines, origin.timeline) == 0)
    return Relation::foreign;
  const auto end = timelines_.end_of(origin.timeline);
  return end && origin.log_txid > end->get(database) ? Relation::ahead : Relation::ancestor;
}

}  // namespace sluice::backup
