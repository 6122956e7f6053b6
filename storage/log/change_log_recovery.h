#pragma once

#include "storage/log/segment_set.h"

namespace sluice::storage {

/// Loads the empty `set` from its directory, as ChangeLog::open() describes. Returns the number of bytes
/// allocated in the last segment.
Result<std::uint64_t> recover_log(SegmentSet& set, const ChangeLogOptions& options);

}  // namespace sluice::storage
