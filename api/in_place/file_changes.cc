#include "api/in_place/file_changes.h"

#include <unistd.h>

#include "base/check.h"
#include "base/os.h"
#include "storage/tree/content/file_table.h"
#include "storage/tree/manifest/extended_attributes.h"

namespace sluice {
namespace {

/// `err` is 0 or an errno.
Result<void> check_call(const std::string& what, int err) {
  return err == 0 ? Result<void>() : errno_error(what, err);
}

confined::Path below(const std::string& mountpoint, const std::string& path) {
  return confined::absolute(path.empty() ? mountpoint : mountpoint + "/" + path);
}

Result<void> remove_entry(const std::string& mountpoint, const Change& change) {
  const confined::Path path = below(mountpoint, change.path);
  const int err = change.entry.type == storage::EntryType::directory ? confined::remove_directory(path)
                                                                     : confined::unlink(path);
  if (err != 0 && err != ENOENT) return errno_error("remove it", err);
  if (change.entry.type == storage::EntryType::database)
    for (const char* suffix : {"-wal", "-shm", "-journal"})
      (void)confined::unlink(below(mountpoint, change.path + suffix));
  return {};
}

Result<void> ensure_directory(const confined::Path& path) {
  const int err = confined::make_directory(path, 0700);
  struct stat st{};
  return check_call("mkdir", err == EEXIST && confined::stat(path, st) == 0 && S_ISDIR(st.st_mode) ? 0 : err);
}

Result<void> replace_attributes(const confined::Path& path, const storage::ManifestEntry& entry) {
  storage::ManifestEntry wanted = entry;
  const storage::Attributes attributes = storage::client_attributes(std::exchange(wanted.attributes, ""));
  if (entry.is_file() || entry.type == storage::EntryType::directory)
    TRY(check_call("set its extended attributes",
                   storage::write_attributes(path, storage::encode_attributes(attributes))));
  return restore_attributes(path, wanted);
}

/// Puts a file or a link in place, complete and with its attributes.
Result<void> replace_entry(const std::string& mountpoint, const Change& change, const std::string& content) {
  const confined::Path hidden =
      below(mountpoint, change.path.substr(0, change.path.rfind('/') + 1) + ".sluice-restoring");
  (void)confined::unlink(hidden);
  if (change.kind == Change::Kind::link)
    TRY(check_call("link it", confined::link(below(mountpoint, change.source), hidden)));
  if (change.kind == Change::Kind::make_symlink)
    TRY(check_call("create it", confined::make_symlink(change.entry.target, hidden)));
  if (change.kind == Change::Kind::write_file) {
    UniqueFd file;
    TRY(check_call("create it", confined::open_regular(hidden, O_WRONLY | O_CREAT | O_EXCL, 0600, file)));
    if (change.entry.file.size != 0)
      TRY(copy_verified(confined::absolute(content), change.entry.file, file.get()));
    if (::close(file.release()) != 0) return errno_error("close it", errno);
  }
  if (change.kind != Change::Kind::link) TRY(replace_attributes(hidden, change.entry));
  return check_call("rename it", confined::rename(hidden, below(mountpoint, change.path)));
}

}  // namespace

Result<void> restore_attributes(const confined::Path& file, const storage::ManifestEntry& entry) {
  const auto check = [](const std::string& what, int err) {
    return err == 0 || err == EOPNOTSUPP ? Result<void>()
                                         : errno_error("its content is restored, but not its " + what, err);
  };
  storage::Attributes attributes = storage::client_attributes(entry.attributes);
  attributes.erase(storage::kServiceUserAttribute);
  if (!attributes.empty())
    TRY(check("extended attributes",
              storage::write_attributes(file, storage::encode_attributes(attributes))));
  if (::geteuid() == 0) TRY(check("owner", confined::chown(file, entry.uid, entry.gid)));
  if (entry.type != storage::EntryType::symlink) TRY(check("mode", confined::chmod(file, entry.mode)));
  if (!entry.is_file() && entry.file.modified_ns == 0) return {};
  return check("time", storage::set_modified_ns(file, entry.file.modified_ns));
}

Result<void> copy_verified(const confined::Path& from, const storage::FileVersion& version, int to) {
  UniqueFd source;
  if (const int err = confined::open_regular(from, O_RDONLY, 0, source))
    return errno_error("open " + from.relative, err);
  if (::ftruncate(to, static_cast<off_t>(version.size)) != 0)
    return errno_error("extend a copy of " + from.relative, errno);
  storage::Hasher hasher;
  TRY(storage::read_file_data(source.get(), {0, version.size}, [&](std::uint64_t offset, ByteView piece) {
    hasher.update(offset, piece);
    return write_full(to, offset, piece, "a copy of " + from.relative);
  }));
  if (hasher.finish(version.size) == version.digest) return {};
  return make_error(Errc::corrupt, from.relative + " has changed");
}

Result<void> change_file(const std::string& mountpoint, const Change& change, const std::string& content) {
  switch (change.kind) {
    case Change::Kind::remove:
      return remove_entry(mountpoint, change);
    case Change::Kind::make_directory:
      return ensure_directory(below(mountpoint, change.path));
    case Change::Kind::set_attributes:
      return replace_attributes(below(mountpoint, change.path), change.entry);
    default:
      CHECK(change.kind != Change::Kind::import_database);
      return replace_entry(mountpoint, change, content);
  }
}

}  // namespace sluice
