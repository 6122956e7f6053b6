#include "host/restore/restored_file.h"

#include <fcntl.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include <array>

#include "api/in_place/file_changes.h"
#include "host/files.h"
#include "host/restore/restored_tree.h"
#include "process/exit_code.h"
#include "storage/tree/content/file_table.h"
#include "storage/types/database_name.h"

namespace sluice::host {
namespace {

/// SQLite would apply these to the restored database.
constexpr std::array kLeftoverSuffixes{"-wal", "-journal", "-shm"};

}  // namespace

Result<std::string> RestoredFile::check_directory(const std::string& directory) {
  TRY_ASSIGN(std::string root, canonical_path(directory));
  if (is_in_sluice_mount(root))
    return make_error(
        Errc::invalid_argument,
        root + " is in a Sluice mount; use --in-place, with --name for a copy under another name");
  return root;
}

Result<std::unique_ptr<RestoredFile>> RestoredFile::open(const Options& options,
                                                         const storage::ManifestEntries& tree) {
  TRY_ASSIGN(const std::string root, check_directory(options.directory));
  std::unique_ptr<RestoredFile> file(new RestoredFile);
  TRY_ASSIGN(file->files_, file_system_beneath(root));
  file->path_ = root + "/" + options.name;
  file->force_ = options.force;
  TRY(file->make_directories(root, options.name, tree));
  TRY(file->check_output());
  const std::size_t base_at = file->path_.rfind('/') + 1;
  const std::string hidden =
      file->path_.substr(0, base_at) + "." + storage::escape_name(file->path_.substr(base_at)) + ".restoring";
  TRY(file->lock(hidden));
  file->partial_.emplace(*file->files_, hidden, options.source_url);
  return file;
}

Result<void> RestoredFile::make_directories(const std::string& root, const std::string& name,
                                            const storage::ManifestEntries& tree) const {
  for (std::size_t slash = name.find('/'); slash != std::string::npos; slash = name.find('/', slash + 1)) {
    const std::string path = root + "/" + name.substr(0, slash);
    const confined::Path directory = files_->locate(path);
    const auto entry = tree.find(name.substr(0, slash));
    const bool is_recorded = entry != tree.end() && entry->second.type == storage::EntryType::directory;
    const int err = confined::make_directory(directory, is_recorded ? 0700 : 0777);
    struct stat st{};
    if (err != 0 && err != EEXIST) return errno_error("create " + path, err);
    if (confined::stat(directory, st) != 0 || !S_ISDIR(st.st_mode))
      return make_error(Errc::exists, path + " is a link or a file, where the backup has a directory");
    if (err != 0 || !is_recorded) continue;
    const storage::ManifestEntry& then = entry->second;
    ignore_error(restore_attributes(directory, {then.type, then.uid, then.gid, then.mode | 0700}),
                 "restore_tree() sets them again, and reports a failure");
  }
  return {};
}

Result<void> RestoredFile::check_output() const {
  struct stat st{};
  const bool exists = confined::stat(files_->locate(path_), st) == 0;
  if (exists && !S_ISREG(st.st_mode))
    return make_error(Errc::invalid_argument, path_ + " is not a regular file; choose another output path");
  if (force_) return {};
  if (exists)
    return make_error(Errc::exists,
                      path_ + " exists; overwrite it with --force, or choose another path with -o");
  for (const char* suffix : kLeftoverSuffixes)
    if (confined::stat(files_->locate(path_ + suffix), st) == 0)
      return make_error(Errc::exists,
                        path_ + suffix + " belongs to an earlier database; remove it with --force");
  return {};
}

Result<void> RestoredFile::lock(const std::string& hidden) {
  if (const int err = confined::open_regular(files_->locate(hidden), O_RDWR | O_CREAT, 0600, locked_))
    return errno_error("create " + hidden, err);
  struct stat st{};
  if (::fstat(locked_.get(), &st) != 0 || st.st_uid != ::geteuid() || st.st_nlink != 1)
    return make_error(Errc::exists, hidden + " is not from an earlier restore by this user; remove it");
  if (::flock(locked_.get(), LOCK_EX | LOCK_NB) != 0 && errno == EWOULDBLOCK)
    return make_error(Errc::in_use, "another process is restoring " + path_);
  return {};
}

RestoredFile::~RestoredFile() {
  if (!partial_) return;
  if (partial_->has_progress()) {
    print_error("repeat the command to resume the download, or remove " + partial_->path() + "*");
  } else {
    partial_->remove();
  }
}

Result<void> RestoredFile::publish(const std::optional<backup::Attributes>& attributes,
                                   std::int64_t modified_ns) {
  partial_->discard();
  const mode_t mask = ::umask(0);
  ::umask(mask);
  if (attributes && ::geteuid() == 0 && ::fchown(locked_.get(), attributes->uid, attributes->gid) != 0)
    print_error(errno_error("set the owner of " + path_, errno).message);
  (void)::fchmod(locked_.get(), attributes ? attributes->mode : 0666 & ~mask);  // it stays private otherwise
  TRY(check_output());
  for (const char* suffix : kLeftoverSuffixes) TRY(unlink_if_exists(*files_, path_ + suffix));
  const confined::Path from = files_->locate(partial_->path());
  storage::set_modified_ns(from, modified_ns);  // the output's file system may lack times
  int err = confined::rename(from, files_->locate(path_), force_ ? 0 : RENAME_NOREPLACE);
  if (err == EINVAL) err = confined::rename(from, files_->locate(path_));  // NFS
  if (err != 0) return errno_error("create " + path_, err);
  partial_.reset();
  return files_->sync_directory(parent_directory(path_));
}

}  // namespace sluice::host
