// Creates, removes and quarantines a replica's files in the backing tree, and tells the mount of each change.
#pragma once

#include <functional>
#include <string>

#include "storage/mount_access.h"
#include "storage/store.h"

namespace sluice::storage {

/// True if the manifest leaves no room for a database `name`. The streams of different databases are not
/// ordered, so the history of a deleted database can arrive after the entries that have taken its path.
bool is_path_reused(const Manifest& manifest, const std::string& name);

/// `access` is nullptr before the mount exists. The methods that change a single auxiliary file require that
/// no client has it open.
struct Placement {
  Store& store;
  MountAccess* access = nullptr;

  /// Durably renames the synced `image` to the database `name`, quarantining any local file in the way.
  /// Unless needs_no_wal(), it creates the WAL first: without one, SQLite would read in rollback mode and
  /// race with backfills. Errc::position if the manifest gives the path to a directory or to another
  /// database.
  Result<void> put(const std::string& name, const std::string& image, std::uint32_t page_size) const;
  /// Like put(), but returns false if the name or its journal exists, or if a client creates the file
  /// meanwhile.
  Result<bool> put_if_absent(const std::string& name, const std::string& image,
                             std::uint32_t page_size) const;
  /// These two rename the complete file of the database `from` to the unused name `to`. The first one does
  /// all that is likely to fail, and leaves `from` as it is. The second one fences its connections, and
  /// removes its -wal and -shm. Durable.
  Result<void> prepare_move(const std::string& from, const std::string& to, std::uint32_t page_size) const;
  Result<void> move(const std::string& from, const std::string& to) const;
  /// Creates an empty file with the permissions of the database `name`, for recovery to fill. Not durable.
  Result<void> put_empty(const std::string& name) const;
  /// Like put(), over the database's previous file. Its connections fail, and the name is never missing
  /// (I11).
  Result<void> replace(const std::string& name, const std::string& image, std::uint32_t page_size) const;
  /// Durably copies `image` into the existing file, and gives that its permissions. The caller has resized it
  /// and excludes readers. `is_its_own`: a client is committing this very file, so its descriptors keep their
  /// rights unless the permissions change. Errc::in_use if another descriptor has rights that the database
  /// lacks.
  Result<void> fill(const std::string& name, const std::string& image, bool is_its_own) const;
  /// Unlinks the database, then -wal and -shm (in this order: never a database without its WAL). If the
  /// manifest lists an ordinary file there, that file replaces the database, and the name is never missing.
  /// Durable.
  Result<void> remove(const std::string& name) const;
  /// Quarantines any directory, link, FIFO or socket that has the name of a side file of the database.
  Result<void> clear_side_names(const std::string& name) const;
  /// Moves the database and its auxiliary files to DATA/lost+found/<escaped>-<tag>-<n>/. Returns that
  /// directory, or an empty string if there were no files.
  /// If set, `before_wal` is called with `name` after the connections are fenced and before the WAL moves.
  Result<std::string> quarantine(const std::string& name, const std::string& tag,
                                 const std::function<void(const std::string&)>& before_wal = {}) const;
  /// Replaces the WAL with one that has only a header.
  Result<void> reset_wal_only(const std::string& name, std::uint32_t page_size) const;
  /// Empties -shm, which may be stale after a power loss. Keeps the file, because not every client may create
  /// it.
  Result<void> empty_wal_index(const std::string& name) const;
  /// The journal must not be hot.
  Result<void> drop_journal(const std::string& name) const { return unlink_if_there(name + "-journal"); }
  /// Like reset_wal_only(), and replaces -shm with an empty file.
  Result<void> reset_wal(const std::string& name, std::uint32_t page_size) const;
  /// Removes -wal and -shm. Not durable.
  Result<void> remove_wal(const std::string& name) const;
  /// remove_wal() if stays_without_wal(), and otherwise reset_wal().
  Result<void> reset_side_files(const std::string& name, std::uint32_t page_size) const;

  /// True if this replica shows the database file at the absolute `path` in rollback mode (decision 0029).
  bool needs_no_wal(const std::string& path) const;
  /// The same for the database `name`, unless it has a WAL on which connected clients may rely.
  bool stays_without_wal(const std::string& name) const;
  /// True if a journal beside `name` can only be that of a replica's client. Such a journal must not be
  /// played back.
  bool has_client_journal(const std::string& name) const;

  /// Invalidates the kernel's entries for the database, including negative ones. Before a hot restart, the
  /// previous process may have died between changing a name and invalidating it.
  void forget_all(const std::string& name) const;

 private:
  /// Creates an empty -shm with the permissions of the file `model`.
  Result<void> put_wal_index(const std::string& name, const std::string& model) const;
  /// Creates the side files of the database `name` with the permissions of the file `model`.
  Result<void> put_side_files(const std::string& name, const std::string& model,
                              std::uint32_t page_size) const;
  Result<void> sync_parent(const std::string& name) const;
  Result<void> rename_into_place(const std::string& name, const std::string& image,
                                 std::uint32_t page_size) const;
  /// Renames the absolute path `from` to the name `to`, or removes `to` if `from` is empty. The caller has to
  /// forget() the name.
  Result<void> move_in(const std::string& from, const std::string& to) const;
  Result<void> replace_by_listed_file(const std::string& name) const;
  /// See MountAccess::supersede().
  Result<void> supersede(const std::string& name, FunctionRef<Result<void>()> change) const;
  Result<void> clear_way(const std::string& name) const;
  Result<void> make_parents(const std::string& name) const;
  Result<std::string> make_directory(const std::string& name, const std::string& tag) const;
  /// See MountAccess::displace(); the mount is told afterwards.
  Result<void> displace(const std::string& name, FunctionRef<Result<void>()> change) const;
  Result<void> unlink_if_there(const std::string& name) const;
  Result<void> rename_to(const std::string& name, const std::string& from) const;
  void forget(const std::string& path) const;
};

}  // namespace sluice::storage
