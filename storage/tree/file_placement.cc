#include "storage/tree/file_placement.h"

#include <unistd.h>

#include <algorithm>
#include <cstdio>

#include "base/check.h"
#include "base/clock.h"
#include "base/log.h"
#include "storage/tree/manifest/extended_attributes.h"
#include "storage/tree/own_access.h"
#include "storage/tree/own_versions.h"

namespace sluice::storage {

Result<void> set_owner_and_mode(const confined::Path& file, const ManifestEntry& entry) {
  struct stat st{};
  if (confined::stat(file, st) != 0) return {};
  const bool has_attributes =
      entry.is_file() ? S_ISREG(st.st_mode) : entry.type == EntryType::directory && S_ISDIR(st.st_mode);
  if (const int err =
          has_attributes ? write_attributes(file, entry.attributes) : 0)  // not worth refusing the file
    LOG_WARN("{}", errno_error("set the extended attributes of " + file.relative, err).message);
  mode_t current = st.st_mode & 07777;
  const auto set_mode = [&](mode_t mode) -> Result<void> {
    mode = with_own_access(mode, st);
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

confined::Path FilePlacement::locate(const std::string& path) const {
  return placement.store.locate(path);
}

Result<void> FilePlacement::displace(const std::string& path, FunctionRef<int()> change) const {
  const auto run = [&]() -> Result<void> {
    const int err = change();
    return err == 0 ? Result<void>() : errno_error("change its name", err);
  };
  if (placement.access == nullptr) return run();
  const std::vector<std::string> names = placement.store.files().find(path).names;
  TRY(placement.access->displace(path, run));
  for (const std::string& name : names)  // they have a new link count
    if (name != path) placement.access->invalidate(name, kBeyondAnyFile, 1);
  placement.access->invalidate_entry(path);
  placement.access->file_changed(path);
  return {};
}

Result<void> FilePlacement::put(const std::string& path, ManifestEntry& entry,
                                FunctionRef<bool(const std::string&)> is_leaving) const {
  CHECK(entry.is_file());
  FileTable& table = placement.store.files();
  const auto set_attributes = [&entry](const confined::Path& file, bool keeps_time) -> Result<void> {
    const int err = keeps_time ? 0 : set_modified_ns(file, entry.file.modified_ns);
    return err != 0 ? errno_error("set its time", err) : set_owner_and_mode(file, entry);
  };
  FileTable::View own = table.find(entry.file.id);
  // Two nodes can modify one version in the same way, as two counters do. Only one of them may succeed.
  const bool has_base = expected.base_tag == 0 || expected.base_tag == own.version.base_tag();
  bool is_there = own.content != nullptr && own.version.has_same_content(entry.file) && has_base &&
                  !is_rival(placement.store, own, entry.file);
  bool is_modified = is_there && !own.has_changed() && own.version.modified_ns != entry.file.modified_ns;
  // A client that is writing the file would mix its bytes with the arriving ones.
  const bool has_writer = own.file != nullptr && placement.access != nullptr &&
                          placement.access->is_being_written(own.names.front());
  // The previous process may have died between a patch and its invalidation. A writer can keep a page locked.
  std::optional<std::uint64_t> stale_from = has_writer ? kBeyondAnyFile : 0;
  if (!is_there && own.file != nullptr && entry.content != nullptr && !has_writer) {
    TRY_ASSIGN(stale_from, table.patch(own.file, entry.content, entry.file));
    is_modified = is_there = stale_from.has_value();
  }
  if (!is_there) {
    const auto prepare = [&](const confined::Path& staged, FunctionRef<int()> rename) -> Result<void> {
      TRY(set_attributes(staged, false));
      return displace(path, rename);
    };
    TRY_ASSIGN(own, table.install(path, entry.content, entry.file, expected, prepare));
    CHECK(own.version.id == entry.file.id && own.content != nullptr);
    entry.content = own.content;
    return {};
  }
  const auto st = placement.store.stat(own.names.front());
  const bool has_new_rights =
      st && (st->st_uid != entry.uid || st->st_gid != entry.gid || (st->st_mode & 07777) != entry.mode);
  if (has_new_rights) FileTable::note_change_in_place(own.file);
  TRY(set_attributes(locate(own.names.front()), own.has_changed()));
  if (has_new_rights) table.note_unsynced(own.names.front());  // I5: the manifest's sync covers them
  if (std::ranges::count(own.names, path) == 0) TRY(give_name(own, path, is_leaving));
  entry.content = table.set_version_if_same_content(own.file, entry.file).content;
  if (placement.access == nullptr) return {};
  constexpr std::uint64_t kPageMask = 65535;  // of the largest page size
  placement.access->invalidate(path, stale_from.value_or(0) & ~kPageMask, 0);
  if (is_modified) placement.access->file_changed(path);
  return {};
}

Result<void> FilePlacement::give_name(const FileTable::View& file, const std::string& path,
                                      FunctionRef<bool(const std::string&)> is_leaving) const {
  CHECK(!file.names.empty() && std::ranges::count(file.names, path) == 0);
  FileTable& table = placement.store.files();
  const auto leaving =
      std::ranges::find_if(file.names, [&](const std::string& name) { return is_leaving(name); });
  if (leaving == file.names.end()) {
    const confined::Path linked = placement.store.fs().locate(table.temporary_path());
    if (placement.access != nullptr) placement.access->share(file.names.front());
    if (const int err = confined::link(locate(file.names.front()), linked)) return errno_error("link", err);
    const Result<void> renamed = displace(path, [&] {
      return table.link(file.names.front(), path, [&] { return confined::rename(linked, locate(path)); });
    });
    if (renamed.has_error()) (void)confined::unlink(linked);
    if (placement.access != nullptr)
      for (const std::string& name : file.names) placement.access->invalidate(name, kBeyondAnyFile, 1);
    return renamed;
  }
  TRY(displace(path, [&] {
    const int err =
        table.rename(*leaving, path, [&] { return confined::rename(locate(*leaving), locate(path)); });
    if (err == 0 && placement.access != nullptr) placement.access->moved(*leaving, path);
    return err;
  }));
  if (placement.access == nullptr) return {};
  placement.access->invalidate_entry(*leaving);
  placement.access->file_changed(*leaving);
  return {};
}

Result<void> FilePlacement::move_directory(const DirectoryMove& move) const {
  const bool replaces = placement.store.stat(move.to).has_value();
  const int err = placement.store.files().rename(
      move.from, move.to, [&] { return confined::rename(locate(move.from), locate(move.to)); });
  if (err != 0) return errno_error("rename", err);
  if (placement.access == nullptr) return {};
  if (replaces) placement.access->invalidate_entry(move.to);
  placement.access->moved(move.from, move.to);
  placement.access->invalidate_entry(move.from);
  placement.access->directory_created(move.to);
  for (const std::string& path : {move.from, move.to}) placement.access->file_changed(path);
  return {};
}

Result<void> FilePlacement::remove(const std::string& path) const {
  return displace(path, [&] {
    return placement.store.files().remove(path, [&] { return confined::unlink(locate(path)); });
  });
}

Result<std::string> FilePlacement::prepare_lost_found(const std::string& path, bool is_unacknowledged) const {
  Store& store = placement.store;
  // One directory for each second keeps the files of a failover together, under their own paths.
  const std::string directory = store.lost_found_dir() +
                                (is_unacknowledged ? "/unacknowledged/" : "/files/") +
                                format_utc(store.clock().wall_ms() / 1000 * 1000);
  std::string target = directory + "/" + path;
  for (unsigned n = 2;; ++n) {
    TRY_ASSIGN(const bool is_taken, store.fs().exists(target));
    if (!is_taken) break;
    target = fmt::format("{}-{}/{}", directory, n, path);
  }
  TRY(store.fs().make_directories(parent_directory(target)));
  return target;
}

Result<void> FilePlacement::keep_unacknowledged(const std::string& path) const {
  FileSystem& fs = placement.store.fs();
  TRY_ASSIGN(const std::string target, prepare_lost_found(path, true));
  if (const int err = confined::link(locate(path), fs.locate(target)))
    return errno_error("link " + path, err);
  LOG_INFO("{}: a crash has interrupted its change; the new content is in {}", path, target);
  return fs.sync_directory(parent_directory(target));
}

Result<void> FilePlacement::quarantine(const std::string& path, const std::string& reason,
                                       bool is_unacknowledged) const {
  Store& store = placement.store;
  TRY_ASSIGN(const std::string target, prepare_lost_found(path, is_unacknowledged));
  const FileTable::View file = store.files().find(path);
  // The state changes first, because a close takes any other file without a name for a removed one.
  if (file.names.size() == 1) store.files().apply(file, FileEvent::discard);
  TRY(displace(path, [&] {
    return store.files().remove(path,
                                [&] { return confined::rename(locate(path), store.fs().locate(target)); });
  }));
  if (is_unacknowledged)
    LOG_INFO("{}: a failover has interrupted its writer; moved to {}", path, target);
  else
    LOG_WARN("{}: {}; moved to {}", path, reason, target);
  return store.fs().sync_directory(parent_directory(target));
}

}  // namespace sluice::storage
