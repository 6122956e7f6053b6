#include "fuse/files/hidden_files.h"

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
  const confined::Path path = confined::absolute(directory);
  if (const int err = confined::make_directory(path, 0700); err != 0 && err != EEXIST)
    return errno_error("create " + directory, err);
  UniqueFd fd;
  if (const int err = confined::open(path, O_RDONLY | O_DIRECTORY, 0, fd))
    return errno_error("open " + directory, err);
  return HiddenFiles(std::move(fd));
}

int HiddenFiles::hide(const BackingTree& tree, const std::string& path, InodeId node) const {
  return confined::rename(tree.locate(path), {directory_.get(), name_of(node)});
}

int HiddenFiles::link_hidden(const BackingTree& tree, const std::string& path, InodeId node) const {
  const confined::Path hidden{directory_.get(), name_of(node)};
  if (const int err = confined::link(tree.locate(path), hidden); err != EEXIST) return err;
  (void)confined::unlink(hidden);
  return confined::link(tree.locate(path), hidden);
}

int HiddenFiles::open_file(InodeId node, int flags, UniqueFd& out) const {
  return confined::open({directory_.get(), name_of(node)}, flags, 0, out);
}

void HiddenFiles::remove(InodeId node) const {
  if (const int err = confined::unlink({directory_.get(), name_of(node)}); err != 0 && err != ENOENT)
    LOG_WARN("a removed file could not be deleted (unlinked/{:x}, errno {})", node.value(), err);
}

Result<std::vector<InodeId>> HiddenFiles::list() const {
  UniqueFd copy;
  const int err = confined::open({directory_.get(), ""}, O_RDONLY | O_DIRECTORY, 0, copy);
  const DirPtr dir(err != 0 ? nullptr : ::fdopendir(copy.release()));
  if (!dir) return errno_error("list the files that were removed while open", err != 0 ? err : errno);
  std::vector<InodeId> nodes;
  while (const dirent* entry = ::readdir(dir.get())) {
    if (const auto id = parse_integer<std::uint64_t>(entry->d_name, 16)) nodes.emplace_back(*id);
  }
  return nodes;
}

}  // namespace sluice::fuse::restart
