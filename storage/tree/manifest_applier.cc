#include "storage/tree/manifest_applier.h"

#include <dirent.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstdio>
#include <utility>
#include <vector>

#include "base/fd.h"
#include "base/log.h"
#include "storage/sqlite/wal_format.h"

namespace sluice::storage {
namespace {

/// An invalidation at this offset drops a file's cached attributes and none of its pages.
constexpr std::uint64_t kBeyondAnyFile = std::uint64_t{1} << 62;

/// Does nothing if `file` is missing. No intermediate state grants more than the old or the new one.
Result<void> set_owner_and_mode(const confined::Path& file, const ManifestEntry& entry) {
  struct stat st {};
  if (confined::stat(file, st) != 0) return {};
  mode_t current = st.st_mode & 07777;
  const auto set_mode = [&](mode_t mode) -> Result<void> {
    // An unprivileged node must keep its own access.
    if (::geteuid() != 0) mode |= S_ISDIR(st.st_mode) ? 0700u : 0600u;
    if (S_ISLNK(st.st_mode) || std::exchange(current, mode) == mode) return {};
    const int err = confined::chmod(file, mode);
    return err == 0 ? Result<void>() : errno_error("chmod " + file.relative, err);
  };
  if (st.st_uid == entry.uid && st.st_gid == entry.gid) return set_mode(entry.mode);
  TRY(set_mode(current & entry.mode));
  if (confined::chown(file, entry.uid, entry.gid) == 0 || confined::chown(file, st.st_uid, entry.gid) == 0)
    return set_mode(entry.mode);
  // The file stays in another group. That group and all other users get only the rights that both had.
  const mode_t shared = entry.mode & (entry.mode >> 3) & 07;
  return set_mode((entry.mode & ~077u) | (shared << 3) | shared);
}

/// For content whose permissions are unknown.
ManifestEntry private_entry() {
  return {EntryType::database, ::geteuid(), ::getegid(), 0600, {}};
}

/// Keeps the owner of the file with the attributes `st`, and excludes all other users.
ManifestEntry owner_only(const struct stat& st) {
  return {EntryType::database, st.st_uid, st.st_gid, st.st_mode & 0700, {}};
}

/// For a file with the attributes `st` that has not reached the name of `entry` yet. Its present directory
/// may be more open than its new one, so no user but the owner gains a right.
ManifestEntry before_rename(ManifestEntry entry, const struct stat& st) {
  if (entry.type != EntryType::database) return owner_only(st);
  entry.mode &= entry.uid == st.st_uid && entry.gid == st.st_gid ? st.st_mode : 0700;
  return entry;
}

/// The database to which a side file named `path` belongs, or "" if `path` is not such a name.
std::string database_of_side_file(const std::string& path) {
  if (!path.ends_with("-wal") && !path.ends_with("-shm") && !path.ends_with("-journal")) return {};
  return path.substr(0, path.rfind('-'));
}

/// The names in `directory`, or none unless all are names of side files. Stops at the first other name,
/// because the caller comes back for each database that leaves the directory.
std::vector<std::string> list_if_only_side_files(const confined::Path& directory) {
  UniqueFd fd;
  if (confined::open(directory, O_RDONLY | O_DIRECTORY, 0, fd) != 0) return {};
  const DirPtr stream(::fdopendir(fd.get()));
  if (stream == nullptr) return {};
  (void)fd.release();
  std::vector<std::string> names;
  while (const dirent* entry = ::readdir(stream.get())) {
    std::string name = entry->d_name;
    if (name == "." || name == "..") continue;
    if (database_of_side_file(name).empty()) return {};
    names.push_back(std::move(name));
  }
  return names;
}

}  // namespace

void ManifestApplier::apply(const ManifestUpdate& update) {
  Manifest& manifest = store_.manifest();
  if (update.complete || !update.renames.empty()) {
    auto renames = std::make_shared<Renames>(update.complete ? Renames() : *renames_);
    renames->insert(renames->end(), update.renames.begin(), update.renames.end());
    renames_ = std::move(renames);
  }
  const ManifestEntries changes = manifest.difference(update);
  for (auto it = changes.rbegin(); it != changes.rend(); ++it) {
    const EntryType before = manifest.find(it->first).type;
    if (before != EntryType::absent && before != it->second.type) remove(it->first);
  }
  place_all(update.entries);
  manifest.apply(update);
  for (const Rename& rename : update.renames)
    if (txid_of(rename.from) <= rename.last) place_renamed(rename.from);
}

void ManifestApplier::restore() {
  place_all(store_.manifest().subtree(""));
}

void ManifestApplier::database_arrived(const std::string& name) {
  place_all(store_.manifest().subtree(name));
  place_renamed(name);
}

void ManifestApplier::database_removed(const std::string& name) {
  const Manifest& manifest = store_.manifest();
  if (manifest.empty()) return;
  ManifestEntries waiting = manifest.subtree(name);
  for (std::string path = manifest_parent(name); !path.empty(); path = manifest_parent(path)) {
    const ManifestEntry entry = manifest.find(path);
    if (entry.type == EntryType::directory) break;
    if (entry.type == EntryType::symlink) {
      waiting.emplace(path, entry);
    } else {
      remove(path);
    }
  }
  place_all(waiting);
  if (lacks_space_)
    LOG_ERROR("cannot create the primary's directory or link at '{}': the disk is full", name);
}

Txid ManifestApplier::txid_of(const std::string& name) const {
  const auto database = store_.find(name);
  return database != nullptr ? database->pos().txid : Txid(0);
}

// The manifest can be ahead of the files. Returns the primary's name for the database that `name` had at
// `txid`, or "" if a rename has replaced that database. The entry of `name` may describe another user's
// database.
std::string ManifestApplier::present_name(const std::string& name, Txid txid) const {
  const std::string* present = &name;
  for (const Rename& rename : *renames_) {
    if (txid <= rename.last && rename.from == *present) {
      present = &rename.to;
      txid = rename.first.pos.txid;
    } else if (txid < rename.first.pos.txid && rename.to == *present) {
      return {};
    }
  }
  return *present;
}

// Takes a result of present_name().
ManifestEntry ManifestApplier::entry_of(const std::string& name) const {
  return name.empty() ? ManifestEntry() : store_.manifest().find(name);
}

Result<void> ManifestApplier::change_files(const std::string& name,
                                           FunctionRef<ManifestEntry(const struct stat&)> wanted) {
  for (const std::string suffix : {"", "-wal", "-shm"}) {
    struct stat st {};
    if (confined::stat_regular(locate(name + suffix), st) != 0) continue;
    ManifestEntry entry = wanted(st);
    if (!suffix.empty()) entry.mode &= 0666;
    TRY(set_attributes(name + suffix, entry));
  }
  return {};
}

Result<void> ManifestApplier::prepare_directories(const std::string& name) {
  for (const char* suffix : {"-wal", "-shm"}) remove(name + suffix);
  for (std::string path = manifest_parent(name); !path.empty(); path = manifest_parent(path)) {
    const ManifestEntry directory = store_.manifest().find(path);
    if (directory.type == EntryType::directory) TRY(set_attributes(path, directory));
  }
  return {};
}

Result<void> ManifestApplier::prepare_database(const std::string& name, const std::string& file) {
  TRY(prepare_directories(name));
  const std::string present = present_name(name, txid_of(name));
  ManifestEntry entry = entry_of(present);
  if (entry.type != EntryType::database) entry = private_entry();  // the primary has deleted it since
  if (present != name) entry.mode &= 0700;
  return set_owner_and_mode(store_.fs().locate(file), entry);
}

Result<void> ManifestApplier::prepare_move(const std::string& from, const std::string& to) {
  TRY(prepare_directories(to));
  const ManifestEntry entry = entry_of(present_name(from, txid_of(from)));
  return change_files(from, [&entry](const struct stat& st) { return before_rename(entry, st); });
}

Result<void> ManifestApplier::prepare_overwrite(const std::string& name, Txid txid) {
  const std::string next = present_name(name, txid);
  if (next == present_name(name, txid_of(name))) return {};
  return change_files(name, [entry = entry_of(next)](const struct stat& st) {
    const bool keeps_owner = entry.type != EntryType::database || entry.uid == st.st_uid;
    return keeps_owner ? before_rename(entry, st) : private_entry();
  });
}

// A user who may rename a private directory can make another one in its place. Until this replica has moved
// the databases out, that user must not reach them.
Result<void> ManifestApplier::protect_renamed_databases(const std::string& directory) {
  for (const Rename& rename : *renames_) {
    const auto database = rename.from.starts_with(directory + "/") ? store_.find(rename.from) : nullptr;
    if (database == nullptr || database->pos().txid > rename.last.next()) continue;
    if (holds_database(rename.from))
      TRY(change_files(rename.from, [](const struct stat& st) { return owner_only(st); }));
  }
  return {};
}

void ManifestApplier::place_all(const ManifestEntries& entries) {
  for (const auto& [path, entry] : entries) {
    const Result<void> placed = place(path, entry);
    if (placed.has_error() && placed.error().code == Errc::no_space) {
      lacks_space_ = true;
    } else if (placed.has_error()) {
      LOG_ERROR("cannot apply the primary's metadata to '{}': {}", path, placed.error().message);
    }
  }
  // I5: a database is durable only if the directories above it are.
  for (const std::string& directory : std::exchange(unsynced_, {})) {
    const Result<void> synced = store_.fs().sync_directory(directory);
    if (synced.has_error() && synced.error().code != Errc::not_found) LOG_ERROR("{}", synced.error().message);
  }
}

Result<void> ManifestApplier::place(const std::string& path, const ManifestEntry& entry) {
  if (entry.type == EntryType::absent) return {};
  if (entry.type == EntryType::database) return place_database(path, entry);
  if (is_side_file(path)) return make_error(Errc::exists, "a database needs this name on a replica");
  struct stat st {};
  const int err = confined::stat(locate(path), st);
  if (err == ENOENT) return create(path, entry);
  if (err == ENOTDIR) return {};  // a database is still in the way of a directory above
  if (err != 0) return errno_error("stat", err);
  if (path.empty() && store_.options().keep_root_owner)
    return set_attributes(path, {entry.type, st.st_uid, st.st_gid, entry.mode, {}});
  if (entry.type == EntryType::directory && S_ISDIR(st.st_mode)) {
    if (!path.empty() && store_.manifest().find(path).type != entry.type) adopt_directory(path);
    return set_attributes(path, entry);
  }
  if (entry.type == EntryType::symlink && S_ISLNK(st.st_mode)) {
    std::string target;
    if (confined::read_symlink(locate(path), target) != 0 || target != entry.target ||
        store_.manifest().find(path).target != target)
      return create(path, entry);
    return set_attributes(path, entry);
  }
  if (holds_database(path)) return {};  // database_removed() continues
  if (!remove(path)) {
    TRY_ASSIGN(const std::string moved, placement_.quarantine(path, "local"));
    LOG_WARN("{} held local data where the primary has a directory or link: moved to {}", path, moved);
  }
  return create(path, entry);
}

Result<void> ManifestApplier::place_database(const std::string& name, const ManifestEntry& entry) {
  const auto database = store_.find(name);
  if (database == nullptr || database->deleted()) return {};  // a file of this name is a local file
  if (present_name(name, database->pos().txid) != name) return {};
  return change_files(name, [&entry](const struct stat&) { return entry; });
}

// The permissions of a database that awaits a rename are listed under its new name. They may be narrower.
void ManifestApplier::place_renamed(const std::string& name) {
  const auto database = store_.find(name);
  if (database == nullptr || database->deleted()) return;
  const std::string present = present_name(name, database->pos().txid);
  const ManifestEntry entry = entry_of(present);
  if (present == name || entry.type != EntryType::database) return;
  const Result<void> placed =
      change_files(name, [&entry](const struct stat& st) { return before_rename(entry, st); });
  if (placed.has_error())
    LOG_ERROR("cannot apply the primary's metadata to '{}': {}", name, placed.error().message);
}

// The rename makes the entry appear with its owner and mode, so that no client is refused in between. It also
// changes an existing link's target without a moment in which the link is missing.
Result<void> ManifestApplier::create(const std::string& path, const ManifestEntry& entry) {
  const bool is_directory = entry.type == EntryType::directory;
  const confined::Path staged = store_.fs().locate(store_.tmp_dir() + "/new-entry");
  if (confined::unlink(staged) != 0) (void)confined::remove_directory(staged);
  int err =
      is_directory ? confined::make_directory(staged, 0700) : confined::make_symlink(entry.target, staged);
  if (err != 0) return errno_error("create", err);
  const Result<void> set = set_owner_and_mode(staged, entry);
  err = confined::rename(staged, locate(path), is_directory ? RENAME_NOREPLACE : 0);
  if (err != 0) return errno_error("create", err);
  entry_changed(path);
  return set;
}

// A client created the directory, or a process that died before it could sync it and tell the kernel. A valid
// entry must not be invalidated, because that breaks getcwd() inside the directory.
void ManifestApplier::adopt_directory(const std::string& path) {
  MountAccess* const access = placement_.access;
  if (access != nullptr && access->open(path, O_PATH | O_DIRECTORY).has_error())
    access->invalidate_entry(path);
  unsynced_.insert(parent_directory(store_.backing_path(path)));
}

bool ManifestApplier::remove(const std::string& path) {
  const confined::Path file = locate(path);
  struct stat st {};
  if (confined::stat(file, st) != 0) return false;
  int err = S_ISLNK(st.st_mode) ? confined::unlink(file) : confined::remove_directory(file);
  if (err == ENOTEMPTY) {
    if (const Result<void> emptied = remove_leftovers(path); emptied.has_error())
      LOG_ERROR("cannot remove the directory '{}': {}", path, emptied.error().message);
    err = confined::remove_directory(file);
  }
  if (err != 0) return false;
  unsynced_.erase(store_.backing_path(path));
  entry_changed(path);
  return true;
}

// A client that deletes or renames a database on a primary can leave its side files behind. Once that node is
// a replica, no stream removes them. They would keep the directory, and a promotion would publish it again.
// Does nothing if the directory has other content.
Result<void> ManifestApplier::remove_leftovers(const std::string& directory) {
  std::vector<std::string> paths = list_if_only_side_files(locate(directory));
  for (std::string& path : paths) path.insert(0, directory + "/");
  if (!std::ranges::all_of(paths, [this](const std::string& path) { return is_leftover(path); })) return {};
  for (const std::string& path : paths) {
    // A WAL or journal may have the last commits of a database that was renamed without it. For an unknown
    // database, only the name says that this is a side file.
    struct stat st {};
    const bool has_no_data = path.ends_with("-shm") ||
                             (confined::stat(locate(path), st) == 0 &&
                              st.st_size <= (path.ends_with("-wal") ? off_t{sqlite::kWalHeaderSize} : 0));
    if (!has_no_data || store_.find(database_of_side_file(path)) == nullptr) {
      TRY_ASSIGN(const std::string moved, placement_.quarantine(path, "local"));
      LOG_WARN("{} has no database, and the primary has removed its directory: moved to {}", path, moved);
      continue;
    }
    const auto unlink = [&] { return unlink_if_exists(store_.fs(), store_.backing_path(path)); };
    TRY(placement_.access != nullptr ? placement_.access->displace(path, unlink) : unlink());
    entry_changed(path);
  }
  return {};
}

// True if the replica may remove the side file `path`. The caller has checked that its database has no file.
bool ManifestApplier::is_leftover(const std::string& path) const {
  const std::string name = database_of_side_file(path);
  struct stat st {};
  if (confined::stat_regular(locate(path), st) != 0 || store_.is_damaged(name) || holds_database(path))
    return false;
  // Placement::prepare_move() creates the side files before the database arrives.
  const auto is_arriving = [&](const Rename& rename) {
    return rename.to == name && txid_of(rename.from) == rename.last;
  };
  if (std::ranges::any_of(*renames_, is_arriving)) return false;
  const auto database = store_.find(name);
  return database != nullptr ? database->deleted() : !path.ends_with("-journal");  // a user's "work-journal"
}

bool ManifestApplier::is_side_file(const std::string& path) const {
  const std::string name = database_of_side_file(path);
  const auto database = name.empty() ? nullptr : store_.find(name);
  return database != nullptr && !database->deleted();
}

// True if `path` is a replicated database, or a directory with one below it.
bool ManifestApplier::holds_database(const std::string& path) const {
  struct stat st {};
  if (confined::stat(locate(path), st) != 0) return false;
  if (S_ISREG(st.st_mode)) {
    // A deletion is logged before the files are removed. A local file has no WAL and no database header.
    const auto database = store_.find(path);
    return database != nullptr && (!database->deleted() || confined::stat(locate(path + "-wal"), st) == 0 ||
                                   placement_.needs_no_wal(store_.backing_path(path)));
  }
  if (!S_ISDIR(st.st_mode)) return false;
  const auto children = store_.fs().list(store_.backing_path(path));
  return children.has_error() || std::any_of(children->begin(), children->end(), [&](const DirEntry& child) {
           return holds_database(path + "/" + child.name);
         });
}

// Invalidates even if nothing changes: before a hot restart, the process may have died between the two steps.
Result<void> ManifestApplier::set_attributes(const std::string& path, const ManifestEntry& entry) {
  struct stat st {};
  if (entry.type == EntryType::directory && !renames_->empty() && confined::stat(locate(path), st) == 0 &&
      (st.st_uid != entry.uid || st.st_gid != entry.gid || (entry.mode & ~st.st_mode) != 0))
    TRY(protect_renamed_databases(path));
  const Result<void> set = set_owner_and_mode(locate(path), entry);
  if (placement_.access != nullptr) placement_.access->invalidate(path, kBeyondAnyFile, 1);
  return set;
}

void ManifestApplier::entry_changed(const std::string& path) {
  if (placement_.access != nullptr) placement_.access->invalidate_entry(path);
  unsynced_.insert(parent_directory(store_.backing_path(path)));
}

confined::Path ManifestApplier::locate(const std::string& path) const {
  return store_.fs().locate(path.empty() ? store_.fs_dir() : store_.backing_path(path));
}

}  // namespace sluice::storage
