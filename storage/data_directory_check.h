#pragma once

#include <string>

#include "base/os.h"

namespace sluice::storage {

/// Checks that the directory belongs to a node or is unused, before Store::open() changes its mode and
/// empties its tmp/. `path` is absolute and has no symbolic links. Changes nothing. Errc::invalid_argument
/// names the remedy; other errors are those of listing the directory.
Result<void> check_data_directory(FileSystem& fs, const std::string& path);

}  // namespace sluice::storage
