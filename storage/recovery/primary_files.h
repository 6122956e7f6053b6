// I7: at a cold start, a primary's change log is authoritative. Capture may take only those files for new
// commits that continue the log (decision 0018). No client may be using the files. Both functions block on
// disk.
#pragma once

#include "storage/store.h"

namespace sluice::storage {

/// A quick test, which reads only the last change set. False if the files may not contain it, as when a WAL
/// was removed or replaced.
Result<bool> has_last_change_set(Store& store, Database& database);

enum class FileState {
  current,         ///< they have the last logged content, and perhaps later commits in a WAL
  rolled_forward,  ///< they were behind the log, and now have its last content
  unrelated,       ///< the log does not explain them; they are unchanged
};

/// What the end of the previous run allows.
enum class LastStop {
  clean_without_wal,  ///< no client can have committed since, because it cannot create a WAL in a dead mount
  other,              ///< clients may have added commits to a WAL
  power_failure,      ///< any unsynced write may be undone as well
  foreign_change,     ///< another program has changed the files, so a journal proves nothing about them (I23)
};

/// Reads the whole database, and repairs it from the log if it has an earlier logged content. After a power
/// failure, or beside a hot journal, it does so with any content that the log can complete. `database` must
/// not be deleted. Errc::not_found if its file is missing.
Result<FileState> reconcile_with_log(Store& store, Database& database, LastStop stop);

}  // namespace sluice::storage
