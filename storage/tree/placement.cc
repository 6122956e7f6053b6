#include "storage/tree/placement.h"

#include <sys/stat.h>

#include <array>
#include <cstdio>
#include <vector>

#include "base/check.h"
#include "base/log.h"
#include "base/os.h"
#include "storage/sqlite/database_format.h"
#include "storage/tree/content/file_table.h"
#include "storage/tree/file_placement.h"
#include "storage/tree/manifest_applier.h"
#include "storage/tree/super_journal.h"
#include "storage/wal/fresh_wal.h"

namespace sluice::storage {
namespace {

/// True if the manifest's ordinary file has taken the name, which it may do as soon as a database has left.
bool has_listed_file(const Store& store, const std::string& name) {
  const ManifestEntry listed = store.manifest().find(name);
  const FileTable::View own = store.files().find(name);
  return listed.is_file() && own.content != nullptr && own.version.id == listed.file.id;
}

constexpr const char* kBeside[] = {"-wal", "-shm", "-journal"};

bool is_directory(const std::string& path) {
  struct stat st{};
  return confined::stat(confined::absolute(path), st) == 0 && S_ISDIR(st.st_mode);
}

Result<void> write_fresh_wal(FileSystem& fs, const std::string& path, const std::string& model,
                             std::uint32_t page_size) {
  TRY_ASSIGN(const auto wal, fs.open(path, {.write = true, .create = true}));
  TRY(wal->truncate(0));
  TRY(wal->write_at(0, make_idle_wal_header(page_size).bytes));
  inherit_owner(wal->fd(), model, 0666);
  return {};
}

Result<void> write_empty_index(FileSystem& fs, const std::string& path, const std::string& model) {
  TRY_ASSIGN(const auto shm, fs.open(path, {.write = true, .create = true}));
  inherit_owner(shm->fd(), model, 0666);
  return {};
}

}  // namespace

bool is_path_reused(const Manifest& manifest, const std::string& name) {
  for (std::string path = manifest_parent(name); !path.empty(); path = manifest_parent(path))
    if (manifest.find(path).type == EntryType::database) return true;
  return manifest.find(name).type == EntryType::directory;
}

bool Placement::needs_no_wal(const std::string& path) const {
  if (!store.options().keep_rollback_mode) return false;
  std::array<std::byte, sqlite::kHeadSize> head{};
  const auto file = store.fs().open(path, {});
  return file.has_value() && (*file)->read_at(0, head).has_value() && sqlite::is_rollback_database(head);
}

bool Placement::stays_without_wal(const std::string& name) const {
  const std::string path = store.backing_path(name);
  return needs_no_wal(path) &&
         (access == nullptr || !value_or(file_exists(store.fs(), path + "-wal"), true, "it may exist"));
}

bool Placement::has_client_journal(const std::string& name) const {
  return value_or(store.markers().exists(Marker::client_journal, name), false,
                  "a snapshot replaces the database");
}

void Placement::forget(const std::string& path) const {
  if (access != nullptr) access->invalidate_entry(path);
}

void Placement::forget_all(const std::string& name) const {
  for (std::size_t slash = name.find('/'); slash != std::string::npos; slash = name.find('/', slash + 1))
    forget(name.substr(0, slash));
  for (const char* suffix : {"", "-wal", "-shm", "-journal"}) forget(name + suffix);
}

Result<void> Placement::displace(const std::string& name, FunctionRef<Result<void>()> change) const {
  // I18: the file table must learn that the name no longer has its ordinary file, if it had one.
  const auto through_table = [&] {
    Result<void> changed;
    store.files().remove(name, [&] { return (changed = change()).has_value() ? 0 : EIO; });
    return changed;
  };
  if (access == nullptr) return through_table();
  TRY(access->displace(name, through_table));
  access->invalidate_displaced(name);
  return {};
}

Result<void> Placement::unlink_if_there(const std::string& name) const {
  return displace(name, [&] { return unlink_if_exists(store.fs(), store.backing_path(name)); });
}

Result<void> Placement::rename_to(const std::string& name, const std::string& from) const {
  return displace(name, [&] { return store.fs().rename(from, store.backing_path(name)); });
}

Result<void> Placement::put(const std::string& name, const std::string& image,
                            std::uint32_t page_size) const {
  {
    ManifestApplier metadata(*this);  // its lock keeps the directories and permissions as they are
    TRY(clear_way(name));
    TRY(metadata.prepare_database(name, image));
    TRY(put_side_files(name, image, page_size));
    TRY(supersede(name, [&] { return rename_to(name, image); }));  // a client may just have created it
  }
  TRY(store.guard().hold(name));
  return sync_parent(name);
}

Result<bool> Placement::put_if_absent(const std::string& name, const std::string& image,
                                      std::uint32_t page_size) const {
  FileSystem& fs = store.fs();
  const std::string path = store.backing_path(name);
  {
    ManifestApplier metadata(*this);
    TRY(make_parents(name));
    for (const std::string& file : {path, path + "-journal"})
      if (struct stat st{}; confined::stat(fs.locate(file), st) != ENOENT) return false;
    TRY(clear_side_names(name));
    TRY(metadata.prepare_database(name, image));
    TRY(put_side_files(name, image, page_size));
    const int err = confined::rename(fs.locate(image), fs.locate(path), RENAME_NOREPLACE);
    if (err == EEXIST) return false;
    if (err != 0) return errno_error("rename " + image, err);
    if (access != nullptr) access->fence_empty_predecessors(name);
    forget(name);
  }
  TRY(store.guard().hold(name));
  TRY(sync_parent(name));
  return true;
}

Result<void> Placement::put_side_files(const std::string& name, const std::string& model,
                                       std::uint32_t page_size) const {
  if (needs_no_wal(model)) return remove_wal(name);
  const std::string wal = store.tmp_dir() + "/" + escape_name(name) + ".wal";
  TRY(write_fresh_wal(store.fs(), wal, model, page_size));
  TRY(put_wal_index(name, model));
  return rename_to(name + "-wal", wal);
}

Result<void> Placement::prepare_move(const std::string& from, const std::string& to,
                                     std::uint32_t page_size) const {
  ManifestApplier metadata(*this);
  TRY(clear_way(to));
  TRY(metadata.prepare_move(from, to));
  TRY(put_side_files(to, store.backing_path(from), page_size));
  forget(to);
  return {};
}

Result<void> Placement::move(const std::string& from, const std::string& to) const {
  {
    ManifestApplier metadata(*this);
    // Since prepare_move(), the manifest may have removed the target's directory, after a further rename.
    if (!is_directory(parent_directory(store.backing_path(to)))) TRY(make_parents(to));
    const std::string source = store.backing_path(from);
    if (is_directory(source))
      return make_error(Errc::not_found, "a directory has taken the place of " + from);
    if (!needs_no_wal(source) &&
        !value_or(file_exists(store.fs(), store.backing_path(to) + "-wal"), true, "it may exist"))
      TRY(put_side_files(to, source, store.find(to)->page_size()));
    TRY(supersede(from,
                  [&] { return supersede(to, [&] { return rename_to(to, store.backing_path(from)); }); }));
    forget(from);
    TRY(remove_wal(from));  // under the same lock, or another database's removal would take it for a leftover
    metadata.database_arrived(to);
  }
  TRY(store.guard().hold(to));
  return sync_parent(to);
}

Result<void> Placement::replace(const std::string& name, const std::string& image,
                                std::uint32_t page_size) const {
  {
    ManifestApplier metadata(*this);
    TRY(metadata.prepare_database(name, image));
    TRY(rename_into_place(name, image, page_size));
  }
  TRY(store.guard().hold(name));
  return sync_parent(name);
}

Result<void> Placement::move_in(const std::string& from, const std::string& to) const {
  const std::string path = store.backing_path(to);
  const auto change = [&] {
    return from.empty() ? unlink_if_exists(store.fs(), path) : store.fs().rename(from, path);
  };
  return access != nullptr ? access->displace(to, change) : change();
}

Result<void> Placement::rename_into_place(const std::string& name, const std::string& image,
                                          std::uint32_t page_size) const {
  const std::string staged = store.tmp_dir() + "/" + escape_name(name);
  const bool has_wal = !needs_no_wal(image);
  if (has_wal) TRY(write_fresh_wal(store.fs(), staged + ".wal", image, page_size));
  if (has_wal) TRY(write_empty_index(store.fs(), staged + ".shm", image));
  Result<void> moved = supersede(name, [&]() -> Result<void> {
    if (has_client_journal(name)) TRY(move_in("", name + "-journal"));
    TRY(move_in(has_wal ? staged + ".shm" : "", name + "-shm"));
    TRY(move_in(has_wal ? staged + ".wal" : "", name + "-wal"));
    return move_in(image, name);
  });
  for (const char* suffix : {"-journal", "-shm", "-wal", ""}) forget(name + suffix);
  return moved;
}

Result<void> Placement::fill(const std::string& name, const std::string& image, bool is_its_own) const {
  FileSystem& fs = store.fs();
  const std::string path = store.backing_path(name);
  TRY_ASSIGN(const auto from, fs.open(image, {}));
  TRY_ASSIGN(const auto to, fs.open(path, {.write = true}));
  {
    ManifestApplier metadata(*this);
    struct stat former{};
    if (::fstat(to->fd(), &former) != 0) return errno_error("stat " + path, errno);
    TRY(metadata.prepare_database(name, path));
    struct stat now{};
    const bool keeps_rights = is_its_own && ::fstat(to->fd(), &now) == 0 && now.st_uid == former.st_uid &&
                              now.st_gid == former.st_gid && now.st_mode == former.st_mode;
    if (access != nullptr && !keeps_rights && !access->clients_have_rights(name, &former))
      return make_error(Errc::in_use, "a user has it open with rights that the database does not grant");
  }
  TRY(store.guard().hold(name));
  const BackingGuard::OwnWrite own(&store.guard(), to->fd());
  Bytes piece(std::size_t{1} << 20);
  for (std::uint64_t at = 0;;) {
    TRY_ASSIGN(const std::size_t n, from->read_at(at, piece));
    if (n == 0) break;
    TRY(to->write_at(at, ByteView(piece).first(n)));
    at += n;
  }
  TRY(to->sync_data());
  if (access != nullptr) access->invalidate(name, 0, 0);
  return sync_parent(name);
}

Result<void> Placement::supersede(const std::string& name, FunctionRef<Result<void>()> change) const {
  return access != nullptr ? access->supersede(name, change) : change();
}

Result<void> Placement::put_empty(const std::string& name) const {
  ManifestApplier metadata(*this);
  TRY(clear_way(name));
  const std::string staged = store.tmp_dir() + "/" + escape_name(name) + ".new";
  TRY(store.fs().open(staged, {.write = true, .create = true}));
  TRY(metadata.prepare_database(name, staged));
  TRY(rename_to(name, staged));
  return store.guard().hold(name);
}

Result<void> Placement::put_wal_index(const std::string& name, const std::string& model) const {
  const std::string staged = store.tmp_dir() + "/" + escape_name(name) + ".shm";
  TRY(write_empty_index(store.fs(), staged, model));
  return rename_to(name + "-shm", staged);
}

// Another thread may have removed a directory that became empty. Its parent then has the change.
Result<void> Placement::sync_parent(const std::string& name) const {
  const std::string parent = parent_directory(store.backing_path(name));
  Result<void> synced = store.fs().sync_directory(parent);
  if (!synced.has_error() || is_directory(parent) || manifest_parent(name).empty()) return synced;
  return sync_parent(manifest_parent(name));
}

// Quarantines local files that are in the way.
Result<void> Placement::make_parents(const std::string& name) const {
  if (is_path_reused(store.manifest(), name))  // the resulting snapshot skips to the deletion
    return make_error(Errc::position, "the primary has deleted this database and reused its path");
  FileSystem& fs = store.fs();
  for (std::size_t slash = name.find('/'); slash != std::string::npos; slash = name.find('/', slash + 1)) {
    const std::string directory = name.substr(0, slash);
    TRY_ASSIGN(const bool exists, fs.exists(store.backing_path(directory)));
    if (exists && is_directory(store.backing_path(directory))) continue;
    if (exists) {
      TRY_ASSIGN(const std::string moved, quarantine(directory, "local"));
      LOG_WARN("{} was a local file where the primary has a directory: moved to {}", directory, moved);
    }
    TRY(fs.make_directories(store.backing_path(directory)));
    TRY(fs.sync_directory(parent_directory(store.backing_path(directory))));
    forget(directory);
  }
  return {};
}

/// Creates the parent directories of `name`, and quarantines local files that are in the way.
Result<void> Placement::clear_way(const std::string& name) const {
  TRY(make_parents(name));
  FileSystem& fs = store.fs();
  const FileTable::Entry present = store.files().classify(name);  // a confirmed file precedes its database
  const bool exists = present == FileTable::Entry::other || present == FileTable::Entry::unconfirmed_file;
  TRY_ASSIGN(const bool journal, fs.exists(store.backing_path(name) + "-journal"));
  if (exists || journal) {
    TRY_ASSIGN(const std::string moved, quarantine(name, "local"));
    LOG_WARN("{} was a local file where the primary has a database: moved to {}", name, moved);
  }
  return clear_side_names(name);
}

Result<void> Placement::clear_side_names(const std::string& name) const {
  for (const char* suffix : kBeside) {
    if (const auto st = store.stat(name + suffix); !st || S_ISREG(st->st_mode)) continue;
    TRY_ASSIGN(const std::string moved, quarantine(name + suffix, "local"));
    LOG_WARN("{}{} was not a regular file, and SQLite needs its name: moved to {}", name, suffix, moved);
  }
  return {};
}

// The side files go first, because a client can use the new file at once. Lookups wait until the database has
// left, and they hold a lock that an invalidation needs.
Result<void> Placement::replace_by_listed_file(const std::string& name) const {
  ManifestEntry listed = store.manifest().find(name);
  CHECK(listed.is_file());
  Result<void> replaced = supersede(name, [&]() -> Result<void> {
    if (has_client_journal(name)) TRY(move_in("", name + "-journal"));
    TRY(move_in("", name + "-shm"));
    TRY(move_in("", name + "-wal"));
    if (FilePlacement{*this}.put(name, listed, [](const std::string&) { return false; }).has_error())
      return unlink_if_there(name);  // ManifestApplier::database_removed() tries again, and reports the error
    store.manifest().set_content(name, listed.content);
    return {};
  });
  for (const char* suffix : kBeside) forget(name + suffix);
  return replaced;
}

Result<void> Placement::remove(const std::string& name) const {
  {
    MutexLock lock(store.manifest().tree_mutex());  // put() may be clearing the same path
    const bool is_replaced = has_listed_file(store, name);
    if (!is_replaced && store.manifest().find(name).is_file()) {
      TRY(replace_by_listed_file(name));
    } else {
      if (!is_replaced) TRY(supersede(name, [&] { return unlink_if_there(name); }));
      TRY(remove_wal(name));
      if (has_client_journal(name)) TRY(drop_journal(name));
    }
  }
  store.guard().release(name);
  TRY(sync_parent(name));
  ManifestApplier(*this).database_removed(name);
  TRY(store.markers().remove_unsynced(Marker::client_journal, name));
  return store.markers().remove_unsynced(Marker::forwarded_commit, name);
}

Result<std::string> Placement::make_directory(const std::string& name, const std::string& tag) const {
  const std::string prefix = store.lost_found_dir() + "/" + escape_name(name) + "-" + tag + "-";
  for (unsigned n = 1;; ++n) {
    const std::string directory = prefix + std::to_string(n);
    TRY_ASSIGN(const bool taken, store.fs().exists(directory));
    if (taken) continue;
    TRY(store.fs().make_directories(directory));
    TRY(store.fs().sync_directory(store.lost_found_dir()));
    return directory;
  }
}

Result<std::string> Placement::quarantine(const std::string& name, const std::string& tag,
                                          const std::function<void(const std::string&)>& before_wal) const {
  FileSystem& fs = store.fs();
  // A directory or a file that has taken a database's name is not part of that database.
  if (tag != "local" && (is_directory(store.backing_path(name)) || has_listed_file(store, name)))
    return std::string();
  std::vector<std::string> files;
  for (const std::string& file : {name, name + kBeside[0], name + kBeside[1], name + kBeside[2]}) {
    TRY_ASSIGN(const bool exists, fs.exists(store.backing_path(file)));
    if (exists) files.push_back(file);
  }
  if (files.empty()) return std::string();
  TRY_ASSIGN(const std::string directory, make_directory(name, tag));
  const auto move_files = [&]() -> Result<void> {
    for (const std::string& file : files) {
      const std::string from = store.backing_path(file);
      const std::string to = directory + "/" + from.substr(from.rfind('/') + 1);
      const auto move = [&] { return displace(file, [&] { return fs.rename(from, to); }); };
      if (before_wal && file == name + "-wal") before_wal(name);
      TRY(file == name ? supersede(name, move) : move());
    }
    TRY(fs.sync_directory(directory));
    return sync_parent(name);
  };
  TRY(discard_journal(store, store.backing_path(name) + "-journal", move_files));
  store.guard().release(name);
  return directory;
}

Result<void> Placement::reset_wal(const std::string& name, std::uint32_t page_size) const {
  TRY(put_wal_index(name, store.backing_path(name)));
  return reset_wal_only(name, page_size);
}

Result<void> Placement::remove_wal(const std::string& name) const {
  TRY(unlink_if_there(name + "-wal"));
  return unlink_if_there(name + "-shm");
}

Result<void> Placement::reset_side_files(const std::string& name, std::uint32_t page_size) const {
  return stays_without_wal(name) ? remove_wal(name) : reset_wal(name, page_size);
}

Result<void> Placement::empty_wal_index(const std::string& name) const {
  const std::string path = store.backing_path(name) + "-shm";
  auto shm = store.fs().open(path, {.write = true});
  if (shm.has_value()) {
    TRY_ASSIGN(const std::uint64_t size, (*shm)->size());
    return size == 0 ? Result<void>() : (*shm)->truncate(0);
  }
  if (shm.error().code != Errc::not_found) return std::move(shm).error();
  return put_wal_index(name, store.backing_path(name));
}

Result<void> Placement::reset_wal_only(const std::string& name, std::uint32_t page_size) const {
  MutexLock lock(store.manifest().tree_mutex());  // the new WAL must not miss a change of permissions
  const std::string path = store.backing_path(name);
  const std::string wal = store.tmp_dir() + "/" + escape_name(name) + ".wal";
  const Result<void> written = write_fresh_wal(store.fs(), wal, path, page_size);
  if (!written.has_error()) return rename_to(name + "-wal", wal);
  if (written.error().code != Errc::no_space) return written;
  // The disk is full, so reuse the existing WAL. The new header invalidates its frames.
  TRY(unlink_if_exists(store.fs(), wal));
  const auto there = store.fs().open(path + "-wal", {.write = true});
  if (there.has_error()) return written;
  TRY((*there)->write_at(0, make_idle_wal_header(page_size).bytes));
  TRY((*there)->truncate(sqlite::kWalHeaderSize));
  if (access != nullptr) access->invalidate(name + "-wal", 0, 0);
  return {};
}

}  // namespace sluice::storage
