// DATA/deleted: all that a node keeps of a deleted database after the retention time.
//
// The position has to stay. A member that missed the deletion would otherwise bring the database back in an
// election, and its old TXIDs would outrank those of a new database with the same name.
#pragma once

#include <map>
#include <string>

#include "base/os.h"
#include "storage/types/database_state.h"

namespace sluice::storage {

/// The change set that deleted a database.
struct Tombstone {
  Txid txid;
  Epoch epoch;
  bool operator==(const Tombstone&) const = default;
  /// A database without pages can have any page size.
  DatabaseState state() const { return {{txid}, epoch, txid == Txid(0) ? 0u : 4096u}; }
};
using Tombstones = std::map<std::string, Tombstone>;  ///< by database name

/// Returns none if the file does not exist. Errc::corrupt if it is damaged.
Result<Tombstones> read_tombstones(FileSystem& fs, const std::string& path);
/// Replaces the file atomically. Durable.
Result<void> write_tombstones(FileSystem& fs, const std::string& path, const Tombstones& tombstones);

}  // namespace sluice::storage
