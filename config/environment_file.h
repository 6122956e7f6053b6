// Files with variables, in the syntax of config/dotenv.h. No function here is thread-safe.
#pragma once

#include <string>
#include <vector>

#include "base/errors.h"

namespace sluice {

/// Returns NAME=VALUE for each variable of an application. Errc::invalid_argument names a malformed line.
Result<std::vector<std::string>> read_environment_file(const std::string& path);

/// This process's variables that say how to reach a bucket, as the text of such a file. Empty if it has none.
std::string bucket_variables();

/// Replaces those variables by the ones in the file. Does nothing if `path` is empty. Call it before any
/// other thread exists.
Result<void> use_credentials_file(const std::string& path);

}  // namespace sluice
