// Restricts a helper process that runs SQLite on users' files (I12). The restrictions are process-wide and
// permanent, so only a single-threaded helper may call these functions.
#pragma once

#include <string>

#include "base/errors.h"

namespace sluice::server::sandbox {

/// The only names that SQLite can open in the sandbox. The source is the file on standard input.
inline constexpr const char* kSourceUri = "file:/sluice-source?immutable=1";
inline constexpr const char* kTarget = "/sluice-target";

/// Limits SQLite to the source. Root becomes the user `nobody`.
void enter_for_reading();

/// Limits SQLite to the source and to the database `name` beneath `mountpoint`, whose directories it creates.
/// Root becomes the owner of the database, or of the directory for a new database, unless only root can
/// use the mount. It keeps CAP_DAC_OVERRIDE if that user cannot write there. Fails if the path contains a
/// symbolic link.
Result<void> enter_for_writing(const std::string& mountpoint, const std::string& name);

/// After enter_for_writing(): removes the target's side files, and renames a copy of the source over it. The
/// target keeps its owner and mode, and its connections fail (I11).
Result<void> replace_target();

}  // namespace sluice::server::sandbox
