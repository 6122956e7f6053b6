// Finds the restore points that a backup has lost. The functions block on the store.
#pragma once

#include <functional>

#include "backup/archive/history.h"
#include "backup/archive/named_points.h"
#include "backup/archive/point.h"

namespace sluice::backup {

/// Which objects one verification reads. It checks the others only in listings. By default, it reads all.
struct Reading {
  /// Each object is read once in this many verifications.
  static constexpr std::uint64_t kRotation = 30;

  std::int64_t stored_since_ms = 0;  ///< newer objects are read in any case
  std::uint64_t turn = 0;            ///< counts the verifications
  std::set<std::string> done{};      ///< the keys that have been read already
  std::function<bool()> cancelled = [] { return false; };

  bool includes(const std::string& key, std::int64_t stored_ms) const;
};

struct Findings {
  /// By the names of Versions: the lost versions, and the cause.
  std::map<std::string, std::pair<std::set<std::uint64_t>, Error>> lost{};
  std::set<std::string> damaged_objects{};  ///< the keys of the corrupt ones
  std::uint64_t stored_bytes = 0;           ///< of the checked objects
};

/// Checks every version of `name`, or of all names if it is nullopt. `current` returns the backup's list,
/// which may lose points meanwhile.
Result<Findings> check_history(ObjectStore& store, FunctionRef<Result<History>()> current,
                               const std::optional<std::string>& name, const Reading& reading);
/// Sets the states of the checked versions, and returns the points that are newly lost.
std::vector<RestorePoint> mark_lost_points(History& history, const Findings& findings,
                                           const std::optional<std::string>& name);
/// Such as "3 restore point(s) from TIME to TIME are lost, including before-upgrade".
std::string describe_lost_points(const std::vector<RestorePoint>& points);

/// Checks a named point of version 0.2, which is a copy. Errc::corrupt if it is lost.
Result<void> check_copied_point(ObjectStore& store, const NamedPoint& point, const Reading& reading);

}  // namespace sluice::backup
