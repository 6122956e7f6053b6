// Searches the backing tree, whose content users control.
#pragma once

#include "base/function_ref.h"
#include "base/os.h"

namespace sluice::storage {

/// True if a file has vanished, has another type, or has permissions that exclude an unprivileged node.
bool is_out_of_reach(const Error& error);

/// Calls `visit` with the relative path of every non-directory beneath `tree`. Skips directories that are out
/// of reach or too deep to be replicated.
Result<void> walk_tree(FileSystem& fs, const std::string& tree,
                       FunctionRef<Result<void>(const std::string& path)> visit);

}  // namespace sluice::storage
