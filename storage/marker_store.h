// Markers: files in DATA/state that tell the next start about unfinished work on a database.
#pragma once

#include <string>

#include "base/os.h"

namespace sluice::storage {

enum class Marker {
  rescan,            ///< the database has writes that capture can find only by comparing every page
  sync_failed,       ///< a sync of the database's files failed, and they have not been rewritten since
  unlogged_commits,  ///< clients committed on a replica after its node died (recovery/unlogged_commits.h)
  forwarded_commit,  ///< clients published commits through a mount that served locks; all are logged
  retained_wal,      ///< a RetainedWal: the replica's WAL has frames that recovery must not discard
  new_file,          ///< a replica is installing content that its connected clients must not see (I11)
  leftover_wal,      ///< forwarding or the replica role may keep SQLite from removing the WAL (decision 0013)
  rename,            ///< for the name "": the two paths of a primary's rename that is not logged yet
  client_journal,    ///< the journal is a replica client's, whose writes never reached the database file
  missing,           ///< for the name "": the list of recovery/missing_databases.h
  foreign_change,    ///< another program has changed the backing files of a running primary (I23)
};

/// One file per kind and database, named "<kind>-<escaped database name>". Thread-safe, but callers serialize
/// changes to the same marker. A change survives a power loss only where the method says "durable".
class MarkerStore {
 public:
  MarkerStore(FileSystem& fs, std::string directory) : fs_(fs), directory_(std::move(directory)) {}

  const std::string& directory() const { return directory_; }
  std::string path(Marker kind, std::string_view database) const;
  Result<bool> exists(Marker kind, std::string_view database) const;
  /// Creates an empty marker if there is none. Durable.
  Result<void> create(Marker kind, std::string_view database) const;
  Result<void> create_unsynced(Marker kind, std::string_view database) const;
  /// Replaces the marker's content atomically. Durable.
  Result<void> write(Marker kind, std::string_view database, ByteView content) const;
  /// Removes the marker if there is one. Durable.
  Result<void> remove(Marker kind, std::string_view database) const;
  Result<void> remove_unsynced(Marker kind, std::string_view database) const;
  /// Removes this kind of marker from every database. Durable.
  Result<void> remove_all(Marker kind) const;

 private:
  FileSystem& fs_;
  const std::string directory_;
};

}  // namespace sluice::storage
