// Gives directories, links and ordinary files their restored content and attributes.
#pragma once

#include "api/in_place/plan.h"
#include "base/confined.h"

namespace sluice {

/// Gives `file` the mode and time of `entry`, and its owner if this process is root. An attribute that the
/// output's file system does not support is no error.
Result<void> restore_attributes(const confined::Path& file, const storage::ManifestEntry& entry);

/// Copies the regular file `from`, which must have this version, to the empty file `to`. Keeps its holes.
/// Errc::corrupt if the content differs.
Result<void> copy_verified(const confined::Path& from, const storage::FileVersion& version, int to);

/// Makes a change below `mountpoint`, except the import of a database. `content` is its staged file.
Result<void> change_file(const std::string& mountpoint, const Change& change, const std::string& content);

}  // namespace sluice
