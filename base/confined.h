// System calls on paths that users control (I12). No call follows a symbolic link or "..", in any component.
// A link in place of a directory gives ENOTDIR, and ".." gives EXDEV.
//
// All functions are thread-safe and return 0 or an errno.
#pragma once

#include <fcntl.h>
#include <sys/stat.h>

#include <string>

#include "base/fd.h"

namespace sluice::confined {

/// A path beneath a directory descriptor, which must stay open. "" is the directory itself. Obtain one from
/// FileSystem::locate().
struct Path {
  int root = AT_FDCWD;
  std::string relative;  ///< may be absolute if `root` is AT_FDCWD
  bool trusted = false;  ///< the operator chose the whole path, so it is resolved as usual
};

/// For a path that starts with a canonical directory, where no descriptor of that directory is at hand.
inline Path absolute(std::string path) {
  return {AT_FDCWD, std::move(path)};
}

/// open(2) with O_CLOEXEC, O_NOFOLLOW and O_NONBLOCK.
int open(const Path& path, int flags, mode_t mode, UniqueFd& out);
/// Opens a regular file, or a directory with O_DIRECTORY. Any other type of file counts as absent: ENOENT, or
/// EEXIST with O_CREAT.
int open_regular(const Path& path, int flags, mode_t mode, UniqueFd& out);
/// lstat(2)
int stat(const Path& path, struct stat& st);
/// ENOENT unless the file is regular.
int stat_regular(const Path& path, struct stat& st);
int make_directory(const Path& path, mode_t mode);
/// mknod(2) of a FIFO, socket or regular file. EPERM for a device.
int make_node(const Path& path, mode_t mode);
int make_symlink(const std::string& target, const Path& path);
int read_symlink(const Path& path, std::string& target);
int link(const Path& from, const Path& to);
int unlink(const Path& path);
int remove_directory(const Path& path);
/// renameat2(2)
int rename(const Path& from, const Path& to, unsigned flags = 0);
/// EOPNOTSUPP for a symbolic link.
[[nodiscard]] int chmod(const Path& path, mode_t mode);
/// lchown(2)
[[nodiscard]] int chown(const Path& path, uid_t uid, gid_t gid);
int set_times(const Path& path, const timespec times[2]);

/// A name of the open file `fd`, for system calls that accept only a path.
std::string descriptor_path(int fd);

}  // namespace sluice::confined
