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
  std::uint64_t bytes_left = 0;         ///< of a large upload of files
  std::int64_t time_left_ms = 0;        ///< for that upload; 0 if unknown
  std::int64_t restorable_from_ms = 0;  ///< everything can be restored to any time from then on
  std::vector<NamedPoint> named_points{};
  std::vector<NamedPoint> kept_points{};  ///< those before `restorable_from_ms`
  std::vector<NamedPoint> updates{};  ///< the points before the last updates, each named after its versions
  std::uint64_t stored_bytes = 0;     ///< at the last verification
  std::string lost_points{};          ///< describes them, if some have a name or were found in the last week
  /// The number of points that would go if the retention became as short as this node's settings; nullopt
  /// unless those are shorter than the stored one.
  std::optional<std::size_t> points_beyond_settings{};
  bool is_behind = false;  ///< `lag_ms` is much longer than the upload interval
  /// Empty if the store has all changes that are older than `lag_ms`, and has taken a write lately. Otherwise
  /// it says why that is not known.
  std::string doubt{};
  bool is_verification_overdue = false;  ///< none has succeeded for two of its intervals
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
