#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "backup/archive/discarded_points.h"
#include "backup/archive/named_points.h"

namespace sluice::backup {

/// The state of a primary's backup to one store. Times are wall-clock milliseconds, and 0 means never.
struct BackupStatus {
  std::string url;
  std::int64_t lag_ms = 0;  ///< age of the oldest change that the store lacks
  std::int64_t uploaded_ms = 0;
  std::int64_t verified_ms = 0;  ///< when every database last restored to its recorded checksum
  std::string last_error;
  std::int64_t last_error_ms = 0;
  std::map<std::string, std::string> failing;  ///< the current error by database; "" is the store itself
  std::uint64_t requests = 0;
  std::uint64_t errors = 0;
  std::uint64_t repairs = 0;  ///< snapshots requested because of damaged objects
  std::vector<DiscardedPoint> kept{};
  std::int64_t restorable_from_ms = 0;  ///< everything can be restored to any time from then on
  std::vector<NamedPoint> named_points{};
};

/// The state of a replica that follows a backup.
struct FollowerStatus {
  std::string url;
  std::optional<std::int64_t> lag_ms;  ///< nullopt until the first poll has succeeded
  std::string stale;                   ///< why the node may lack what the store has; empty if it is ready
  std::vector<std::string> problems;   ///< that make some or all of the data old, although the node is ready
  std::uint64_t requests = 0;
};

}  // namespace sluice::backup
