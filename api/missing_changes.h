// The warning that a volume has moved without its last changes. It is a file in the data directory, so it
// lasts until the operator removes that. The functions block on the disk.
#pragma once

#include <optional>
#include <string>

#include "api/cluster_status.h"

namespace sluice {

inline constexpr const char* kMissingChangesFile = "/changes-may-be-missing";
/// See server/roles/volume_files.h.
inline constexpr const char* kActiveVolumeFile = "/volume-active";

/// Also logs `message`, with the time.
Result<void> warn_of_missing_changes(const std::string& data_dir, const std::string& message);
/// The latest such warning, unless it has been acknowledged.
std::optional<Problem> find_missing_changes(const std::string& data_dir);

}  // namespace sluice
