#include "server/cli/restored_file.h"

#include <fcntl.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include <array>

#include "server/cli/commands.h"
#include "storage/database_name.h"

namespace sluice::server {
namespace {

/// SQLite would apply these to the restored database.
constexpr std::array kLeftoverSuffixes{"-wal", "-journal", "-shm"};

Result<void> check_output(const std::string& path, bool force) {
  struct stat st {};
  const bool exists = ::lstat(path.c_str(), &st) == 0;
  if (exists && !S_ISREG(st.st_mode))
    return make_error(Errc::invalid_argument, path + " is not a regular file; choose another output path");
  if (force) return {};
  if (exists)
    return make_error(Errc::exists,
                      path + " exists; overwrite it with --force, or choose another path with -o");
  for (const char* suffix : kLeftoverSuffixes)
    if (::lstat((path + suffix).c_str(), &st) == 0)
      return make_error(Errc::exists,
                        path + suffix + " belongs to an earlier database; remove it with --force");
  return {};
}

}  // namespace

Result<std::unique_ptr<RestoredFile>> RestoredFile::open(const std::string& path,
                                                         const std::string& source_url, bool force) {
  TRY(check_output(path, force));
  TRY_ASSIGN(const std::string directory, canonical_path(parent_directory(path)));
  const std::string base = path.substr(path.rfind('/') + 1);
  const std::string hidden = directory + "/." + storage::escape_name(base) + ".restoring";
  std::unique_ptr<RestoredFile> file(new RestoredFile(path, force));
  TRY_ASSIGN(file->directory_, file_system_beneath(directory));
  if (const int err =
          confined::open_regular(file->directory_->locate(hidden), O_RDWR | O_CREAT, 0600, file->locked_))
    return errno_error("create " + hidden, err);
  struct stat st {};
  if (::fstat(file->locked_.get(), &st) != 0 || st.st_uid != ::geteuid() || st.st_nlink != 1)
    return make_error(Errc::exists, hidden + " is not from an earlier restore by this user; remove it");
  if (::flock(file->locked_.get(), LOCK_EX | LOCK_NB) != 0 && errno == EWOULDBLOCK)
    return make_error(Errc::in_use, "another process is restoring " + path);
  file->partial_.emplace(*file->directory_, hidden, source_url);
  return file;
}

RestoredFile::~RestoredFile() {
  if (!partial_) return;
  if (partial_->has_progress()) {
    print_error("repeat the command to resume the download, or remove " + partial_->path() + "*");
  } else {
    partial_->remove();
  }
}

Result<void> RestoredFile::publish(const std::optional<backup::Attributes>& attributes) {
  partial_->discard();
  const mode_t mask = ::umask(0);
  ::umask(mask);
  if (attributes && ::geteuid() == 0 && ::fchown(locked_.get(), attributes->uid, attributes->gid) != 0)
    print_error(errno_error("set the owner of " + path_, errno).message);
  (void)::fchmod(locked_.get(), attributes ? attributes->mode : 0666 & ~mask);  // it stays private otherwise
  TRY(check_output(path_, force_));
  for (const char* suffix : kLeftoverSuffixes) TRY(unlink_if_exists(real_file_system(), path_ + suffix));
  const char* const from = partial_->path().c_str();
  int rc = ::renameat2(AT_FDCWD, from, AT_FDCWD, path_.c_str(), force_ ? 0 : RENAME_NOREPLACE);
  if (rc != 0 && errno == EINVAL) rc = ::rename(from, path_.c_str());  // NFS
  if (rc != 0) return errno_error("create " + path_, errno);
  partial_.reset();
  return real_file_system().sync_directory(parent_directory(path_));
}

}  // namespace sluice::server
