// Makes a replica's backing tree match the manifest (I13, I18).
#pragma once

#include <functional>
#include <set>

#include "storage/tree/content/file_table.h"
#include "storage/tree/decisions.h"
#include "storage/tree/manifest/manifest.h"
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
  /// `on_step` runs for each path that the applier changes.
  explicit ManifestApplier(
      const Placement& placement, std::function<void()> on_step = [] {})
      : placement_(placement),
        on_step_(std::move(on_step)),
        store_(placement.store),
        lock_(store_.manifest().tree_mutex()) {}

  using Failures = std::map<std::string, Error>;

  /// Changes the tree, then the manifest in memory. Each new version of a file needs its
  /// ManifestEntry::content. Returns the files that it could not store; they keep their former entries.
  Failures apply(ManifestUpdate update);
  /// Moves a file that a client has changed to lost+found, and puts its listed version back.
  void discard_changes(const FilePtr& file, const std::string& reason);
  /// Unlists the version of a damaged file. The file goes to lost+found when the primary's version arrives.
  void discard_damaged(const std::string& path);
  /// Applies the stored manifest again, after a restart or once there is space.
  void restore();
  /// Call before a promotion, after complete_renames(). A replica hides a database from other users while it
  /// awaits its deletion or rename. The promotion cancels those changes, so this gives each such database and
  /// its directories their former owners and modes.
  void restore_former_attributes();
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
  /// Call before the files of `name` receive the content `next`, and call database_arrived() afterwards.
  /// If a rename or a deletion lies between, the files keep only the rights that both databases grant.
  Result<void> prepare_overwrite(const std::string& name, const DatabaseState& next);
  /// True if this applier could not change a path because the disk is full.
  bool lacks_space() const { return lacks_space_; }

 private:
  Txid txid_of(const std::string& name) const;
  std::string present_name(const std::string& name, DatabaseState state) const;
  /// For the content that this node has under `name`.
  std::string present_name(const std::string& name) const;
  ManifestEntry entry_of(const std::string& name) const;
  Result<void> change_files(const std::string& name, FunctionRef<ManifestEntry(const struct stat&)> wanted);
  Result<void> prepare_directories(const std::string& name);
  void hide_deleted_databases(ManifestUpdate& update);
  Result<void> protect_renamed_databases(const std::string& directory);
  Result<void> restore_attributes(const std::string& name, const ManifestEntry& entry,
                                  const ManifestEntries& former);
  bool move_directory(const DirectoryMove& move, const ManifestEntries& entries);
  void write_new_paths_ahead(const ManifestEntries& changes);
  bool is_unfilled_database(const std::string& name) const;
  bool is_in_the_way(const std::string& path) const;
  /// Removes what changes_ removes or gives another type, at the paths that `is_due` accepts.
  void remove_changed(FunctionRef<bool(const std::string&)> is_due);
  Result<void> remove_file(const std::string& path, const ManifestEntry& before, EntryType next);
  Result<void> make_room(const std::string& path, const FileTable::View& own, bool has_no_bytes,
                         const ManifestEntry& arriving);
  bool is_own_earlier_version(const FileTable::View& own, const FileVersion& arriving) const;
  Failures place_files(ManifestEntries& entries);
  /// For entries that the manifest has already.
  void place_listed_files(ManifestEntries entries);
  Result<void> place_file(const std::string& path, ManifestEntry& entry);
  /// Skips ordinary files.
  void place_all(const ManifestEntries& entries);
  void sync_directories();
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

  const Placement placement_;
  const std::function<void()> on_step_;
  Store& store_;
  MutexLock lock_;
  std::shared_ptr<const Renames> renames_ = store_.manifest().renames();
  ManifestEntries changes_;               ///< during apply()
  std::set<std::uint64_t> arriving_ids_;  ///< of the files in changes_
  std::set<std::uint64_t> written_ids_;   ///< those for which is_own_earlier_version() has been true
  bool lacks_space_ = false;
  std::set<std::string> unsynced_;  ///< directories, as absolute paths
};

}  // namespace sluice::storage
