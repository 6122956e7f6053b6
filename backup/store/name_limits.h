// Decides whether a store can hold a database's objects. The names of ordinary files are inside objects, so
// no store limits them.
#pragma once

#include <functional>
#include <string_view>
#include <vector>

#include "backup/store/location.h"

namespace sluice::backup {

/// Succeeds if the backup at `location` can have every object of the database with this path in the mount.
/// Does no I/O. The message names the store and the limit, but not the database.
///   Errc::too_large         the path, or a part of it, is too long after escaping, or it is too deep
///   Errc::invalid_argument  the store refuses one of its characters or parts
Result<void> check_fits(const Location& location, std::string_view database_name);

/// Returns a function that applies check_fits() to all `locations`.
inline std::function<Result<void>(std::string_view)> name_check(std::vector<Location> locations) {
  return [all = std::move(locations)](std::string_view name) -> Result<void> {
    for (const Location& location : all) TRY(check_fits(location, name));
    return {};
  };
}

}  // namespace sluice::backup
