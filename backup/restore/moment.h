// Finds a moment for which a backup has the databases and the ordinary files alike (decision 0020).
//
// The backup has the time of each change of a file, but a database only at its restore points. A point is the
// database's state from its own time until the next commit, which can be long before the next point:
//
//   commits of a.db    x     x  x  x                x  x
//   its points         P           P                   P
//   its state is known ======      =================   =====
//
// Files from a time in a gap would not belong to the rows: a row could name a file that is already removed.
#pragma once

#include <string>
#include <vector>

#include "backup/restore/selection.h"

namespace sluice::backup {

/// The last moment up to `time_ms` at which the backup knows the state of each of `databases`. All uploads
/// end at each multiple of the first compaction interval, so it is normally not earlier than that. Leaves out
/// a database whose plan fails, because its restore then reports that.
Result<std::int64_t> find_common_moment(ObjectStore& store, const std::vector<std::string>& databases,
                                        std::int64_t time_ms);

/// The time of the files that belong to `restored`, the latest points when each was downloaded. It is
/// kLatestTree unless a running primary has uploaded later commits since, and never before a point (I18).
Result<std::int64_t> find_time_of_files(ObjectStore& store, const Selection& restored);

}  // namespace sluice::backup
