#include "fuse/restart/hidden_files.h"

#include <dirent.h>
#include <fcntl.h>
#include <fmt/format.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cerrno>

#include "base/bytes.h"
#include "base/log.h"

namespace sluice::fuse::restart {
namespace {

std::string name_of(InodeId node) {
  return fmt::format("{:x}", node.value());
}

}  // namespace

Result<HiddenFiles> HiddenFiles::open(const std::string& directory) {
  if (::mkdir(directory.c_str(), 0700) != 0 && errno != EEXIST)
    return errno_error("create " + directory, errno);
  UniqueFd fd(::open(directory.c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC));
  if (!fd) return errno_error("open " + directory, errno);
  return HiddenFiles(std::move(fd));
}

int HiddenFiles::hide(const BackingTree& tree, const std::string& path, InodeId node) const {
  return ::renameat(tree.fd(), path.c_str(), directory_.get(), name_of(node).c_str()) == 0 ? 0 : errno;
}

int HiddenFiles::link_hidden(const BackingTree& tree, const std::string& path, InodeId node) const {
  const std::string name = name_of(node);
  if (::linkat(tree.fd(), path.c_str(), directory_.get(), name.c_str(), 0) == 0) return 0;
  if (errno != EEXIST) return errno;
  ::unlinkat(directory_.get(), name.c_str(), 0);
  return ::linkat(tree.fd(), path.c_str(), directory_.get(), name.c_str(), 0) == 0 ? 0 : errno;
}

int HiddenFiles::open_file(InodeId node, int flags, UniqueFd& out) const {
  const int fd =
      ::openat(directory_.get(), name_of(node).c_str(), flags | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK);
  if (fd < 0) return errno;
  out = UniqueFd(fd);
  return 0;
}

void HiddenFiles::remove(InodeId node) const {
  if (::unlinkat(directory_.get(), name_of(node).c_str(), 0) != 0 && errno != ENOENT)
    LOG_WARN("a removed file could not be deleted (unlinked/{:x}, errno {})", node.value(), errno);
}

Result<std::vector<InodeId>> HiddenFiles::list() const {
  const int copy = ::openat(directory_.get(), ".", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
  const DirPtr dir(copy < 0 ? nullptr : ::fdopendir(copy));
  if (!dir) return errno_error("list the files that were removed while open", errno);
  std::vector<InodeId> nodes;
  while (const dirent* entry = ::readdir(dir.get())) {
    if (const auto id = parse_integer<std::uint64_t>(entry->d_name, 16)) nodes.emplace_back(*id);
  }
  return nodes;
}

}  // namespace sluice::fuse::restart
