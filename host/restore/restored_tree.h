#pragma once

#include <map>
#include <string>

#include "backup/archive/tree.h"
#include "base/confined.h"

namespace sluice::host {

/// What restore_tree() does where the output has another file or link.
enum class IfPresent { fail, keep, replace };

using FailedPaths = std::map<std::string, Error>;

/// Writes the directories, links and ordinary files of `tree` below `directory`, which must exist. It follows
/// no link there (I12), and downloads no file that has the right content already. Prints an error for each
/// path that fails, and returns those. Returns an error only if the store is unavailable.
Result<FailedPaths> restore_tree(backup::ObjectStore& store, const backup::Tree& tree,
                                 const std::string& directory, IfPresent if_present);

}  // namespace sluice::host
