#pragma once

#include "backup/store/location.h"

namespace sluice::backup {

/// A store in a directory, which may be on a network file system. Its files are private to the user that runs
/// Sluice. prepare_for_writing() creates the directory, unless its parent is missing or looks like a mount
/// point without its disk. Until then, listing it is Errc::not_found.
std::unique_ptr<ObjectStore> open_file_store(const Location& location);

}  // namespace sluice::backup
