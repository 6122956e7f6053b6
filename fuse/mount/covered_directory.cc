#include "fuse/mount/covered_directory.h"

#include <fcntl.h>
#include <linux/fs.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/confined.h"
#include "base/mounts.h"
#include "fuse/mount/mount_point.h"

namespace sluice::fuse {

Result<CoveredDirectory> CoveredDirectory::open(const std::string& path) {
  UniqueFd directory;
  if (const int err = confined::open(confined::absolute(path), O_RDONLY | O_DIRECTORY, 0, directory))
    return errno_error("open mount point " + path, err);
  return CoveredDirectory(std::move(directory), path);
}

Result<UniqueFd> CoveredDirectory::mount(bool allow_other, const std::string& source) const {
  struct stat st{};
  if (::geteuid() == 0 || ::fstat(directory_.get(), &st) != 0) return mount_fuse(path_, allow_other, source);
  ::fchmod(directory_.get(), (st.st_mode & ALLPERMS) | S_IWUSR);  // after a failure, fusermount3 explains
  Result<UniqueFd> device = mount_fuse(path_, allow_other, source);
  ::fchmod(directory_.get(), st.st_mode & ALLPERMS);
  return device;
}

Result<void> CoveredDirectory::protect(bool immutable) const {
  constexpr mode_t kWrite = S_IWUSR | S_IWGRP | S_IWOTH;
  const int fd = directory_.get();
  unsigned flags = 0;
  if (::ioctl(fd, FS_IOC_GETFLAGS, &flags) == 0 && (flags & FS_IMMUTABLE_FL) != 0) return {};
  struct stat st{};
  if (::fstat(fd, &st) != 0) return errno_error("stat " + path_, errno);
  if ((st.st_mode & kWrite) != 0 && ::fchmod(fd, st.st_mode & ALLPERMS & ~kWrite) != 0 && errno != EROFS)
    return errno_error("make " + path_ + " read-only", errno);
  flags |= FS_IMMUTABLE_FL;
  if (immutable && ::ioctl(fd, FS_IOC_SETFLAGS, &flags) != 0)
    return errno_error(
        "make " + path_ + " immutable (needs CAP_LINUX_IMMUTABLE and a file system such as ext4)", errno);
  return {};
}

}  // namespace sluice::fuse
