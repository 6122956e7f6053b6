#include "base/confined.h"

#include <limits.h>
#include <linux/openat2.h>
#include <stdio.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <string_view>

namespace sluice::confined {
namespace {

constexpr int kDirectoryFlags = O_PATH | O_DIRECTORY | O_CLOEXEC;
/// Bounds the depth of a tree, and with it the work and the recursion that a path can cause.
constexpr std::size_t kLongestPath = 2 * PATH_MAX;

int result_of(int rc) {
  return rc < 0 ? errno : 0;
}

bool climbs(std::string_view path) {
  return path == ".." || path.starts_with("../") || path.ends_with("/..") ||
         path.find("/../") != std::string_view::npos;
}

int walk_components(int root, const std::string& path, UniqueFd& out) {
  for (std::size_t at = 0; at < path.size();) {
    const std::size_t end = std::min(path.find('/', at), path.size());
    const std::string name = end == 0 ? std::string("/") : path.substr(at, end - at);
    at = end + 1;
    if (name.empty()) continue;
    UniqueFd next(::openat(out ? out.get() : root, name.c_str(), kDirectoryFlags | O_NOFOLLOW));
    if (!next) return errno;
    out = std::move(next);
  }
  return 0;
}

int open_directory(int root, const std::string& path, UniqueFd& out) {
  open_how how{};
  how.flags = kDirectoryFlags;
  how.resolve = root == AT_FDCWD ? RESOLVE_NO_SYMLINKS : RESOLVE_NO_SYMLINKS | RESOLVE_BENEATH;
  out = UniqueFd(static_cast<int>(::syscall(SYS_openat2, root, path.c_str(), &how, sizeof how)));
  if (out) return 0;
  // Linux before 5.6 lacks openat2, seccomp profiles refuse it with various errors, and it is limited to
  // PATH_MAX. The walk is slower but equally strict, and reports the real error if there is one.
  return errno == ENOENT ? ENOENT : walk_components(root, path, out);
}

/// Resolves all but the last component, and returns the result of `call(directory, name)`.
template <class Call>
int in_parent(const Path& path, Call call) {
  const std::string& text = path.relative;
  if (path.trusted) return call(path.root, text.c_str());
  if (text.find('\0') != std::string::npos) return EINVAL;
  if (text.size() > kLongestPath) return ENAMETOOLONG;
  if (climbs(text) || (path.root != AT_FDCWD && text.starts_with('/'))) return EXDEV;
  const std::size_t slash = text.rfind('/');
  if (slash == std::string::npos) return call(path.root, text.empty() ? "." : text.c_str());
  UniqueFd parent;
  if (const int err = open_directory(path.root, text.substr(0, slash + 1), parent)) return err;
  return call(parent.get(), slash + 1 == text.size() ? "." : text.c_str() + slash + 1);
}

}  // namespace

int open(const Path& path, int flags, mode_t mode, UniqueFd& out) {
  flags |= O_CLOEXEC | (path.trusted ? 0 : O_NOFOLLOW | O_NONBLOCK | O_NOCTTY);
  return in_parent(path, [&](int directory, const char* name) -> int {
    const int fd = ::openat(directory, name, flags, mode);
    if (fd < 0) return errno;
    out = UniqueFd(fd);
    return 0;
  });
}

int open_regular(const Path& path, int flags, mode_t mode, UniqueFd& out) {
  if (path.trusted || (flags & O_DIRECTORY) != 0) return open(path, flags, mode, out);
  const int other_type = (flags & O_CREAT) != 0 ? EEXIST : ENOENT;
  UniqueFd fd;
  const int err = open(path, flags, mode, fd);
  // A database with a name of 255 bytes has no WAL or journal.
  if (err == ENAMETOOLONG && (flags & O_CREAT) == 0) return ENOENT;
  if (err != 0) return err == ELOOP || err == EISDIR || err == ENXIO || err == ENOTDIR ? other_type : err;
  // Asking only for the type sends no request to a FUSE server.
  struct statx st{};
  if (::statx(fd.get(), "", AT_EMPTY_PATH | AT_STATX_DONT_SYNC, STATX_TYPE, &st) != 0) return errno;
  if (!S_ISREG(st.stx_mode)) return other_type;
  out = std::move(fd);
  return 0;
}

int stat(const Path& path, struct stat& st) {
  return in_parent(path, [&](int directory, const char* name) {
    return result_of(::fstatat(directory, name, &st, AT_SYMLINK_NOFOLLOW));
  });
}

int stat_regular(const Path& path, struct stat& st) {
  const int err = confined::stat(path, st);
  return err == ENOTDIR || err == ENAMETOOLONG || (err == 0 && !S_ISREG(st.st_mode)) ? ENOENT : err;
}

int make_directory(const Path& path, mode_t mode) {
  return in_parent(
      path, [&](int directory, const char* name) { return result_of(::mkdirat(directory, name, mode)); });
}

int make_node(const Path& path, mode_t mode) {
  if (!S_ISFIFO(mode) && !S_ISSOCK(mode) && !S_ISREG(mode)) return EPERM;
  return in_parent(
      path, [&](int directory, const char* name) { return result_of(::mknodat(directory, name, mode, 0)); });
}

int make_symlink(const std::string& target, const Path& path) {
  return in_parent(path, [&](int directory, const char* name) {
    return result_of(::symlinkat(target.c_str(), directory, name));
  });
}

int read_symlink(const Path& path, std::string& target) {
  return in_parent(path, [&](int directory, const char* name) -> int {
    std::array<char, PATH_MAX> buffer{};
    const ssize_t n = ::readlinkat(directory, name, buffer.data(), buffer.size());
    if (n < 0) return errno;
    target.assign(buffer.data(), static_cast<std::size_t>(n));
    return 0;
  });
}

int link(const Path& from, const Path& to) {
  return in_parent(from, [&](int directory, const char* name) {
    return in_parent(to, [&](int new_directory, const char* new_name) {
      return result_of(::linkat(directory, name, new_directory, new_name, 0));
    });
  });
}

int unlink(const Path& path) {
  return in_parent(path,
                   [](int directory, const char* name) { return result_of(::unlinkat(directory, name, 0)); });
}

int remove_directory(const Path& path) {
  return in_parent(path, [](int directory, const char* name) {
    return result_of(::unlinkat(directory, name, AT_REMOVEDIR));
  });
}

int rename(const Path& from, const Path& to, unsigned flags) {
  return in_parent(from, [&](int directory, const char* name) {
    return in_parent(to, [&](int new_directory, const char* new_name) {
      return result_of(::renameat2(directory, name, new_directory, new_name, flags));
    });
  });
}

int chmod(const Path& path, mode_t mode) {
  return in_parent(path, [&](int directory, const char* name) {
    return result_of(::fchmodat(directory, name, mode, AT_SYMLINK_NOFOLLOW));
  });
}

int chown(const Path& path, uid_t uid, gid_t gid) {
  return in_parent(path, [&](int directory, const char* name) {
    return result_of(::fchownat(directory, name, uid, gid, AT_SYMLINK_NOFOLLOW));
  });
}

int set_times(const Path& path, const timespec times[2]) {
  return in_parent(path, [&](int directory, const char* name) {
    return result_of(::utimensat(directory, name, times, AT_SYMLINK_NOFOLLOW));
  });
}

std::string descriptor_path(int fd) {
  return "/proc/self/fd/" + std::to_string(fd);
}

}  // namespace sluice::confined
