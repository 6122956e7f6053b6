// Reads and writes the application's settings on this machine. No function follows a symbolic link, because
// the application's user may own these directories (I12). They block on the disk.
#pragma once

#include "backup/archive/settings.h"

namespace sluice {

/// The regular files, directories and symbolic links at and below the `roots`, which may be missing.
/// Errc::too_large beyond 1 MiB in all.
Result<backup::Settings> read_local_settings(const std::vector<std::string>& roots);

/// The paths of the files in `wanted` that this machine lacks or has with other content, and of the
/// directories that it lacks.
std::vector<std::string> differing_settings(const backup::Settings& wanted);

/// Creates or replaces `path` atomically, and creates its parents. It belongs to root if this machine lacks
/// its owner.
Result<void> write_settings_file(const std::string& path, const backup::SettingsFile& file);

}  // namespace sluice
