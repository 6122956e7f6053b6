#include "storage/forwarding/forwarded_copy.h"

#include <fcntl.h>
#include <sys/statvfs.h>

#include <algorithm>

#include "storage/forwarding/acting_user.h"
#include "storage/ltx/checksum.h"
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

// The copy empties its target first, so it must not fail for a reason that is known beforehand.
Result<void> check_space(const Store& store, const std::string& name, std::uint64_t bytes) {
  struct statvfs disk {};
  if (::statvfs(store.data_dir().c_str(), &disk) != 0 || disk.f_bavail * disk.f_frsize >= 2 * bytes)
    return {};
  return make_error(Errc::no_space, name + ": the primary has no space for the copy and its change set");
}

Result<UniqueFd> open_target(const Store& store, MountAccess& access, const std::string& name,
                             const NewDatabase& file) {
  TRY_ASSIGN(const UniqueFd root, access.open_root());
  const NewDatabase::Copier copier = file.copier.value_or(NewDatabase::Copier());
  const confined::Path path{root.get(), name};
  const ActingUser user(store, copier.uid, copier.gid, {name});
  UniqueFd target;
  int err = check_side_files(root.get(), name);
  if (err == 0) err = confined::open_regular(path, O_WRONLY | O_CREAT | O_EXCL, file.mode & 0777, target);
  if (err == 0) {
    // As for cp -p, a user who may not give the file away keeps it.
    if (::fchown(target.get(), file.uid, file.gid) != 0 && errno != EPERM) err = errno;
    if (err == 0 && ::fchmod(target.get(), file.mode & 0777) != 0) err = errno;
  } else if (err == EEXIST) {
    // The replica cannot see a file that the log lacks, so its program has not asked to replace it.
    struct stat st {};
    const auto database = store.find(name);
    if ((database == nullptr || database->deleted()) && confined::stat_regular(path, st) == 0 &&
        st.st_size != 0)
      return make_error(Errc::exists, name + " exists on the primary as an ordinary file");
    err = confined::open_regular(path, O_WRONLY | O_TRUNC, 0, target);
  }
  if (err != 0) return errno_error("write " + name + " on the primary", err);
  // SQLite would apply the former database's WAL or journal to the copy. The replica's client cannot remove
  // them.
  for (const char* suffix : {"-wal", "-shm", "-journal"}) {
    const confined::Path side{root.get(), name + suffix};
    UniqueFd emptied;
    if (confined::unlink(side) != 0) (void)confined::open_regular(side, O_WRONLY | O_TRUNC, 0, emptied);
  }
  return target;
}

}  // namespace

Result<Checksum> write_copy(const Store& store, MountAccess& access, const std::string& name,
                            const CommitImage& image, const NewDatabase& file) {
  TRY(check_name_length(name));
  TRY_ASSIGN(const Checksum checksum, checksum_of(image, name));
  TRY(check_space(store, name, image.size()));
  TRY_ASSIGN(const UniqueFd target, open_target(store, access, name, file));
  const ltx::Source source = image.source();
  Bytes piece;
  for (std::uint64_t offset = 0; offset < image.size(); offset += piece.size()) {
    piece.resize(std::min<std::uint64_t>(std::uint64_t{1} << 20, image.size() - offset));
    TRY(source(offset, piece));
    TRY(write_full(target.get(), offset, piece, name));
  }
  TRY(sync_data(target.get(), name));
  return checksum;
}

}  // namespace sluice::storage
