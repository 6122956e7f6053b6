#pragma once

#include <string>
#include <vector>

#include "host/protected_directory.h"

namespace sluice::host {

/// The files of a directory that would behave differently in a mount, by their absolute paths.
struct DirectorySurvey {
  using Paths = std::vector<std::string>;

  Paths with_acl{};          ///< the mount would take the ACL's mask for the rights of the file's group
  Paths privileged{};        ///< devices, and programs with set-user-ID, set-group-ID or capabilities
  Paths linked_databases{};  ///< with a second hard link; SQLite could not open them
  Paths reserved_names{};    ///< that the mount has for itself
  Paths linked_outside{};    ///< ordinary files with a hard link outside the directory
  Paths pointing_outside{};  ///< symbolic links, whose targets the backup lacks
};

/// Looks at every file below `path`, and follows no link. Fails if a directory cannot be read.
Result<DirectorySurvey> survey_directory(const std::string& path, const ProtectedDirectory& directory);

}  // namespace sluice::host
