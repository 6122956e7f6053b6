// The File implementation with pooled descriptors; see real_file_system().
#pragma once

#include <memory>
#include <string>

#include "base/os.h"

namespace sluice {

/// `fs` has just opened `fd` at `path`.
std::unique_ptr<File> make_real_file(const FileSystem& fs, UniqueFd fd, std::string path, bool writable);
/// `fd` is open for writing and has no name, so the pool never reopens it. `what` appears in error messages.
std::unique_ptr<File> make_unlinked_file(UniqueFd fd, std::string what);

}  // namespace sluice
