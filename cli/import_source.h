#pragma once

#include <string>

#include "base/temp_file.h"

namespace sluice::cli {

/// Copies the committed content of the database at `path`, including its WAL or hot journal, to a single file
/// in $TMPDIR, /var/tmp or /tmp. Takes the locks of a SQLite reader and changes none of the source's files.
/// Errc::busy if a writer keeps it locked, or keeps changing it without locks.
Result<TempFile> copy_import_source(const std::string& path);

}  // namespace sluice::cli
