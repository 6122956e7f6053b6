// Makes a replica's backing tree match the manifest (I13).
#pragma once

#include <set>

#include "storage/manifest/manifest.h"
#include "storage/tree/placement.h"

namespace sluice::storage {

/// Holds the manifest's tree mutex for its lifetime. It invalidates kernel caches, so it must not be used in
/// a FUSE handler or under a commit lock.
///
/// It never creates or removes a database, and deletes no local file that has data. A path that cannot be
/// changed is logged and tried again with the next complete update. A directory that the primary has removed
/// stays only while it holds a database or a local file.
class ManifestApplier {
 public:
  explicit ManifestApplier(const Placement& placement)
      : placement_(placement), store_(placement.store), lock_(store_.manifest().tree_mutex()) {}

  /// Changes the tree, then the manifest in memory.
  void apply(const ManifestUpdate& update);
  /// Applies the stored manifest again, after a restart or once there is space.
  void restore();
  /// Gives the files of the database `name` the owner and mode that the manifest lists for their content.
  void database_arrived(const std::string& name);
  /// Makes the changes that had to wait until the files of the database `name` were gone.
  void database_removed(const std::string& name);
  /// Sets the owner and mode of the listed directories above `name`, and of `file`, an absolute path that
  /// holds the content of the database `name`.
  Result<void> prepare_database(const std::string& name, const std::string& file);

  /// Like prepare_database(), for the file of the database `from` before it moves to `to`. The file gains no
  /// rights while it has its old name.
  Result<void> prepare_move(const std::string& from, const std::string& to);
  /// Call before the files of `name` receive the content at `txid`, and call database_arrived() afterwards.
  /// If a rename lies between, the files keep only the rights that both databases grant.
  Result<void> prepare_overwrite(const std::string& name, Txid txid);
  /// True if this applier could not change a path because the disk is full.
  bool lacks_space() const { return lacks_space_; }

 private:
  Txid txid_of(const std::string& name) const;
  std::string present_name(const std::string& name, Txid txid) const;
  ManifestEntry entry_of(const std::string& name) const;
  Result<void> change_files(const std::string& name, FunctionRef<ManifestEntry(const struct stat&)> wanted);
  Result<void> prepare_directories(const std::string& name);
  Result<void> protect_renamed_databases(const std::string& directory);
  void place_all(const ManifestEntries& entries);
  Result<void> place(const std::string& path, const ManifestEntry& entry);
  Result<void> place_database(const std::string& name, const ManifestEntry& entry);
  void place_renamed(const std::string& name);
  Result<void> create(const std::string& path, const ManifestEntry& entry);
  void adopt_directory(const std::string& path);
  /// Removes `path` if it is a symbolic link, or a directory that has at most leftover side files. Returns
  /// true if it did.
  bool remove(const std::string& path);
  Result<void> remove_leftovers(const std::string& directory);
  bool is_leftover(const std::string& path) const;
  bool is_side_file(const std::string& path) const;
  bool holds_database(const std::string& path) const;
  Result<void> set_attributes(const std::string& path, const ManifestEntry& entry);
  void entry_changed(const std::string& path);
  confined::Path locate(const std::string& path) const;

  const Placement placement_;
  Store& store_;
  MutexLock lock_;
  std::shared_ptr<const Renames> renames_ = store_.manifest().renames();
  bool lacks_space_ = false;
  std::set<std::string> unsynced_;  ///< directories, as absolute paths
};

}  // namespace sluice::storage
