// Brings a replica's database file to the position of its change log. The -wal and -shm files are disposable:
// the content is the database file at the checkpoint of the page checksums, plus the log after that.
#pragma once

#include <string>

#include "storage/database.h"
#include "storage/ltx/decoder.h"
#include "storage/tree/placement.h"

namespace sluice::storage {

struct Recovered {
  bool present = false;         ///< there is a database file to serve
  bool needs_snapshot = false;  ///< the files do not match the log; see `why`
  bool lacks_space = false;     ///< the disk is full; the files still show the last published state
  std::string why;
  std::uint64_t change_sets = 0;  ///< replayed
};

/// Reads the LTX image of `record`, which must outlive the result.
ltx::Source record_source(const ChangeLog::Handle& record);
/// Directory of the snapshots being installed (storage/snapshot/snapshot_files.h).
std::string install_directory(const Store& store);

/// True if is_recorded() and the WAL has no frames, so that recover_database() is not needed.
Result<bool> is_recovered(Store& store, Database& database);
/// True if the database file is complete and durable at the logged position, which makes the WAL redundant.
Result<bool> is_recorded(const Store& store, Database& database);

/// Reinstalls a marked snapshot, replays the log into the file, syncs it, resets the WAL and the wal-index,
/// and advances the checkpoint. Quarantines a file that does not match the log (needs_snapshot). Returns an
/// error only if the disk fails. Call it before the mount or with EXCLUSIVE held.
Result<Recovered> recover_database(const Placement& placement, Database& database);

}  // namespace sluice::storage
