// Export, import and integrity checks of whole database files.
#pragma once

#include <functional>
#include <string>

#include "base/temp_file.h"
#include "storage/snapshot/snapshot.h"
#include "storage/store.h"

namespace sluice::server {

struct DatabaseCopy {
  TempFile file;
  DatabaseState end;
};
/// Receives the bytes copied so far, and the size of the database.
using CopyProgress = std::function<void(std::uint64_t done, std::uint64_t total)>;
/// Copies `database` at one position while clients keep running. Blocks; call on the slow pool. Errors:
/// not_found (no content), cancelled, busy (a rollback-journal transaction stayed open).
Result<DatabaseCopy> copy_to_temp(storage::Database& database, const storage::Store& store,
                                  std::function<bool()> cancelled, const CopyProgress& progress);
/// Like copy_to_temp(), for a copy that a user will rely on. Also returns Errc::unsupported if the file's
/// format keeps content out of its change log (I14), and Errc::corrupt if it has fewer pages than its header
/// claims.
Result<DatabaseCopy> copy_complete(storage::Database& database, storage::Store& store,
                                   std::function<bool()> cancelled, const CopyProgress& progress);

/// Implements `sluice internal-integrity`: enters the sandbox and runs PRAGMA integrity_check on standard
/// input, which must not change. Returns "ok" or SQLite's findings.
Result<std::string> integrity_check();
/// Runs integrity_check() on `path` in a child process. An error of SQLite counts as a finding.
Result<std::string> integrity_check_in_child(const std::string& path, const std::function<bool()>& cancelled);

/// Implements `sluice internal-integrity --quick`, with PRAGMA quick_check. Returns "ok", SQLite's findings,
/// or kNotChecked and the reason if the schema needs an extension.
Result<std::string> quick_check();
inline constexpr std::string_view kNotChecked = "quick_check has not run, because ";
/// Runs quick_check() on `path` in a child process, as backup::FileCheck::run.
Result<std::string> quick_check_in_child(const std::string& path, const std::function<bool()>& cancelled);

/// Returns Errc::corrupt if the file is not a SQLite database, is truncated or fails integrity_check. `what`
/// names the file in messages.
Result<void> check_importable(FileSystem& fs, const std::string& path, const std::string& what,
                              const std::function<bool()>& cancelled);

/// Implements `sluice internal-restore`: enters the sandbox and copies standard input to the database named
/// `destination` in one ordinary SQLite transaction. Creates the database and its directories if necessary.
/// With `owner_only`, a new database has mode 0600. First overwrites a destination that SQLite cannot read.
Result<void> restore_database(const std::string& mountpoint, const std::string& destination, bool owner_only);

/// Runs restore_database() in a child process. The node must not use SQLite on its own mount: closing a file
/// drops all of the process's POSIX locks on it, and capture identifies clients by process.
Result<void> restore_in_child(const std::string& source, const std::string& mountpoint,
                              const std::string& destination, bool owner_only,
                              const std::function<bool()>& cancelled);

/// Runs `sluice internal-finish-undo`, which downloads what this node lacks of `point`, and offers the plan.
Result<void> finish_undo_in_child(const std::string& point, const std::function<bool()>& cancelled);

/// True if SQLite cannot read the copy without a key.
bool is_encrypted(const DatabaseCopy& copy);

}  // namespace sluice::server
