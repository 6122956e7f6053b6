#include "fuse/files/backing_tree.h"

#include <dirent.h>
#include <fcntl.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <array>
#include <cerrno>
#include <utility>

#include "fuse/files/kind.h"

namespace sluice::fuse {
namespace {

struct KernelDirent {  // struct linux_dirent64
  std::uint64_t ino;
  std::int64_t next;
  std::uint16_t length;
  unsigned char type;
};
constexpr std::size_t kDirentName = 19;

}  // namespace

Result<BackingTree> BackingTree::open(const std::string& directory) {
  UniqueFd root;
  if (const int err = confined::open(confined::absolute(directory), O_RDONLY | O_DIRECTORY, 0, root))
    return errno_error("open backing directory " + directory, err);
  return BackingTree(std::move(root), directory);
}

int BackingTree::stat(const std::string& path, struct stat& st) const {
  return confined::stat(locate(path), st);
}

bool BackingTree::exists(const std::string& path) const {
  struct stat st{};
  return stat(path, st) == 0;
}

bool BackingTree::is_regular(const std::string& path) const {
  struct stat st{};
  return stat(path, st) == 0 && S_ISREG(st.st_mode);
}

bool BackingTree::has_bytes(const std::string& path) const {
  struct stat st{};
  return stat(path, st) == 0 && st.st_size != 0;
}

bool BackingTree::has_inode(const std::string& path, ino_t inode) const {
  struct stat st{};
  return stat(path, st) == 0 && st.st_ino == inode;
}

int BackingTree::open_file(const std::string& path, int flags, mode_t mode, UniqueFd& out) const {
  return confined::open(locate(path), flags, mode, out);
}

int BackingTree::unlink(const std::string& path) const {
  return confined::unlink(locate(path));
}

int BackingTree::rename(const std::string& path, const std::string& new_path, unsigned flags) const {
  return confined::rename(locate(path), locate(new_path), flags);
}

int BackingTree::chmod(const std::string& path, mode_t mode) const {
  return confined::chmod(locate(path), mode);
}

int BackingTree::chown(const std::string& path, uid_t uid, gid_t gid) const {
  return confined::chown(locate(path), uid, gid);
}

int BackingTree::list(const std::string& path, std::int64_t from, std::vector<DirectoryEntry>& out) const {
  out.clear();
  UniqueFd directory;
  if (const int err = open_file(path, O_RDONLY | O_DIRECTORY, 0, directory); err != 0) return err;
  if (from != 0 && ::lseek(directory.get(), from, SEEK_SET) < 0) return errno;
  alignas(KernelDirent) std::array<char, 32768> buffer;
  const long n = ::syscall(SYS_getdents64, directory.get(), buffer.data(), buffer.size());
  if (n < 0) return errno;
  for (long at = 0; at < n;) {
    const char* raw = buffer.data() + at;
    KernelDirent header{};
    std::memcpy(&header, raw, kDirentName);
    out.push_back(DirectoryEntry{raw + kDirentName, header.ino, header.type, header.next});
    at += header.length;
  }
  return 0;
}

}  // namespace sluice::fuse
