// Puts versions of ordinary files into the backing tree, and tells the mount of each change (decision 0030).
#pragma once

#include "storage/tree/content/file_table.h"
#include "storage/tree/placement.h"

namespace sluice::storage {

/// An invalidation at this offset drops a file's cached attributes and none of its pages.
inline constexpr std::uint64_t kBeyondAnyFile = std::uint64_t{1} << 62;

/// Gives `file` the owner, the mode and the extended attributes of `entry`. Does nothing if it is missing. No
/// intermediate state grants more than the old or the new one.
Result<void> set_owner_and_mode(const confined::Path& file, const ManifestEntry& entry);

/// The caller syncs the changed directories. The functions invalidate kernel caches, so they must not run on
/// a FUSE worker. On a primary, they must not run under the manifest's tree mutex either, because requests
/// wait for that with their directory locked.
struct FilePlacement {
  const Placement& placement;
  /// put() fails with ESTALE instead of giving a new inode to a name that has something else.
  FileTable::Expected expected{};

  /// Makes `path` the file of `entry`, atomically for readers, and sets `entry.content` to the result. It
  /// prefers the inode that has the entry's id: it renames that from a name that `is_leaving`, links it, or
  /// patches it. Otherwise `path` gets a new inode, and open handles keep the old one. `path` must be
  /// missing or an ordinary file.
  Result<void> put(const std::string& path, ManifestEntry& entry,
                   FunctionRef<bool(const std::string&)> is_leaving) const;
  /// Gives `file` the name `path`, by a rename from a name that `is_leaving`, or else by a link.
  Result<void> give_name(const FileTable::View& file, const std::string& path,
                         FunctionRef<bool(const std::string&)> is_leaving) const;
  /// Renames a directory that has no databases.
  Result<void> move_directory(const DirectoryMove& move) const;
  Result<void> remove(const std::string& path) const;
  /// Moves the file to DATA/lost+found/, and logs `reason`. Its handles can no longer write. The status warns
  /// of it unless `is_unacknowledged`: no close or fsync of its content has succeeded.
  Result<void> quarantine(const std::string& path, const std::string& reason,
                          bool is_unacknowledged = false) const;
  /// Gives the file another name in DATA/lost+found/, of which the status does not warn. The caller then
  /// takes all its names in the tree.
  Result<void> keep_unacknowledged(const std::string& path) const;

 private:
  /// Returns an unused path for `path` in DATA/lost+found/, whose directory exists.
  Result<std::string> prepare_lost_found(const std::string& path, bool is_unacknowledged) const;
  /// Runs `change`, which takes the name `path` from its inode, and returns 0 or an errno.
  Result<void> displace(const std::string& path, FunctionRef<int()> change) const;
  confined::Path locate(const std::string& path) const;
};

}  // namespace sluice::storage
