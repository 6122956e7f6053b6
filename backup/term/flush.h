#pragma once

#include "backup/term/term_parts.h"

namespace sluice::backup {

/// Uploads the commits of `name` now, or of all databases if it is empty, and waits. Gives up at the first
/// error that shows the store to be unavailable. A check of all databases includes those that only the
/// store has; if it cannot list them, the empty name has the error. Whatever this node has but does not
/// replicate is an error too, because the backup lacks it (I14). For all databases, it also stores a
/// restore point, whose time the outcomes then have.
Outcomes flush(const TermParts& parts, const std::string& name, const UploadRequest& request,
               const Cancelled& cancelled);

/// Lets the uploads so far count, by storing a restore point with them. Call it after the flush of one
/// database.
Result<void> count_uploads(const TermParts& parts, const Cancelled& cancelled);

/// True if `point` is the one that the primary of `lineage` has `uploaded`, or a later one of its own.
bool is_or_continues(const storage::Lineage& lineage, const DatabasePoint& point,
                     const DatabasePoint& uploaded);

}  // namespace sluice::backup
