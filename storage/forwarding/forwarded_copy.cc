#include "storage/forwarding/forwarded_copy.h"

#include <fcntl.h>
#include <sys/statvfs.h>

#include <algorithm>

#include "storage/forwarding/acting_user.h"
#include "storage/ltx/checksum.h"
#include "storage/manifest/manifest.h"
#include "storage/sqlite/database_format.h"

namespace sluice::storage {
namespace {

Result<Checksum> checksum_of(const CommitImage& image, const std::string& name) {
  if (image.size() == 0) return kEmptyChecksum;
  const ltx::Source source = image.source();
  Bytes page(std::min<std::uint64_t>(sqlite::kHeadSize, image.size()));
  TRY(source(0, page));
  const auto format = sqlite::describe_database(page, image.size(), 0);
  if (format.has_error() || image.size() < std::uint64_t{format->pages} * format->page_size)
    return make_error(Errc::corrupt, name + ": the copy is not a whole database");
  page.resize(format->page_size);
  Checksum total = kEmptyChecksum;
  for (std::uint64_t p = 1; p <= format->pages; ++p) {
    const Pgno pgno(static_cast<std::uint32_t>(p));
    if (pgno == lock_page(format->page_size)) continue;
    TRY(source((p - 1) * page.size(), page));
    total = ltx::toggle(total, ltx::page_checksum(pgno, page));
  }
  return total;
}

Result<void> check_space(const Store& store, const std::string& name, std::uint64_t bytes) {
  struct statvfs disk{};
  if (::statvfs(store.data_dir().c_str(), &disk) != 0 || disk.f_bavail * disk.f_frsize >= 2 * bytes)
    return {};
  return make_error(Errc::no_space, name + ": the primary has no space for the copy and its change set");
}

Result<void> write_image(int fd, const CommitImage& image, const std::string& name) {
  const ltx::Source source = image.source();
  Bytes piece;
  for (std::uint64_t offset = 0; offset < image.size(); offset += piece.size()) {
    piece.resize(std::min<std::uint64_t>(std::uint64_t{1} << 20, image.size() - offset));
    TRY(source(offset, piece));
    TRY(write_full(fd, offset, piece, name));
  }
  return sync_data(fd, name);
}

// Opens or creates the file with the copier's rights, and leaves its content as it is.
Result<UniqueFd> open_target(const Store& store, int root, const std::string& name, const NewDatabase& file) {
  const NewDatabase::Copier copier = file.copier.value_or(NewDatabase::Copier());
  UniqueFd target;
  int err = 0;
  bool is_owner = false;
  {
    const ActingUser user(store, copier.uid, copier.gid, {name});
    struct stat st{};
    is_owner = confined::stat_regular({root, name}, st) == 0 && st.st_uid == copier.uid;
    err = check_side_files(root, name);
    if (err == 0) err = confined::open_regular({root, name}, O_WRONLY, 0, target);
  }
  // cp -p makes its target read-only before it closes it.
  if (err == EACCES && is_owner) err = confined::open_regular({root, name}, O_WRONLY, 0, target);
  if (err == ENOENT) {
    const ActingUser user(store, copier.uid, copier.gid, {name}, file.gid);
    err = confined::open_regular({root, name}, O_WRONLY | O_CREAT | O_EXCL, file.mode & 0777, target);
    // As for cp -p, a user who may not give the file away keeps it.
    if (err == 0 && ::fchown(target.get(), file.uid, file.gid) != 0 && errno != EPERM) err = errno;
    if (err == 0 && ::fchmod(target.get(), file.mode & 0777) != 0) err = errno;
  }
  if (err != 0) return errno_error("write " + name + " on the primary", err);
  return target;
}

// The old database stays intact until the rename installs the complete copy. The temporary name is random, so
// that no other user can put a WAL or a journal beside it first.
Result<void> replace_database(int root, const std::string& name, const struct stat& former,
                              const CommitImage& image) {
  const std::string directory = name.substr(0, name.rfind('/') + 1);
  const std::string staged = directory + ".sluice-copy-" + to_hex(random_u64());
  const auto write_and_rename = [&]() -> Result<void> {
    UniqueFd file;
    int err = confined::open_regular({root, staged}, O_WRONLY | O_CREAT | O_EXCL, 0600, file);
    if (err == 0 && ::fchown(file.get(), former.st_uid, former.st_gid) != 0 && errno != EPERM) err = errno;
    if (err == 0 && ::fchmod(file.get(), former.st_mode & 0777) != 0) err = errno;
    if (err != 0) return errno_error("create " + staged, err);
    TRY(write_image(file.get(), image, staged));
    file.reset();
    err = confined::rename({root, staged}, {root, name}, 0);
    return err == 0 ? Result<void>() : errno_error("replace " + name + " on the primary", err);
  };
  Result<void> replaced = write_and_rename();
  if (replaced.has_error()) (void)confined::unlink({root, staged});
  return replaced;
}

}  // namespace

Result<Checksum> write_copy(const Store& store, MountAccess& access, const std::string& name,
                            const CommitImage& image, const NewDatabase& file) {
  TRY(check_name_length(name));
  TRY_ASSIGN(const Checksum checksum, checksum_of(image, name));
  TRY(check_space(store, name, image.size()));
  TRY_ASSIGN(const UniqueFd root, access.open_root());
  TRY_ASSIGN(UniqueFd target, open_target(store, root.get(), name, file));
  struct stat former{};
  if (::fstat(target.get(), &former) != 0) return errno_error("stat " + name, errno);
  const auto database = store.find(name);
  const bool exists = database != nullptr && !database->deleted();
  // The replica cannot see an unlisted file, so its program has not asked to replace it.
  if (!exists && former.st_size != 0 && !store.manifest().find(name).is_file())
    return make_error(Errc::exists, name + " exists on the primary, and is not replicated");
  if (exists && image.size() != 0) {
    target.reset();
    struct stat wal{};
    if (confined::stat_regular({root.get(), name + "-wal"}, wal) == 0 && wal.st_size != 0 &&
        access.file_use(name + "-wal") == FileUse::closed)
      return make_error(Errc::busy, name + " has a WAL that SQLite would apply to the copy; copy it again");
    TRY(replace_database(root.get(), name, former, image));
    return checksum;
  }
  if (exists || former.st_size != 0) {
    target.reset();
    if (const int err = confined::open_regular({root.get(), name}, O_WRONLY | O_TRUNC, 0, target); err != 0)
      return errno_error("empty " + name + " on the primary", err);
  }
  // SQLite would apply a former database's WAL or journal to the copy. The replica's client cannot remove
  // them.
  for (const char* suffix : {"-wal", "-shm", "-journal"}) (void)confined::unlink({root.get(), name + suffix});
  TRY(write_image(target.get(), image, name));
  return checksum;
}

}  // namespace sluice::storage
