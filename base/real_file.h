// The File implementation with pooled descriptors; see real_file_system().
#pragma once

#include <memory>
#include <string>

#include "base/os.h"

namespace sluice {

/// `fs` has just opened `fd` at `path`.
std::unique_ptr<File> make_real_file(const FileSystem& fs, UniqueFd fd, std::string path, bool writable);

}  // namespace sluice
