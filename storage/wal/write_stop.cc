#include "storage/wal/write_stop.h"

#include <fcntl.h>
#include <linux/fs.h>
#include <sys/ioctl.h>
#include <unistd.h>

#include "base/os.h"
#include "storage/walk_tree.h"

namespace sluice::storage {

// Uses pwrite, because a concurrent truncation would raise SIGBUS in a mapping.
Result<std::optional<WalIndexHeaders>> poison_wal_index(int shm, const std::string& name) {
  alignas(8) WalIndexHeaders headers{};
  std::size_t length = 0;
  if (const int err = read_all(shm, 0, headers, length)) return errno_error("read " + name, err);
  if (length < headers.size()) return std::nullopt;
  const WalIndexHeaders before = headers;
  sqlite::poison_header(headers.data());
  if (headers != before) TRY(write_full(shm, 0, headers, name));
  return std::optional(headers);
}

Result<void> can_be_immutable(const std::string& directory) {
  UniqueFd file;
  if (const int err = confined::open(confined::absolute(directory), O_TMPFILE | O_RDWR, 0600, file))
    return errno_error("create a temporary file in " + directory, err);
  unsigned flags = 0;
  if (::ioctl(file.get(), FS_IOC_GETFLAGS, &flags) != 0)
    return Error{Errc::unsupported, "the file system of " + directory + " has no immutable files", errno};
  flags |= FS_IMMUTABLE_FL;
  if (::ioctl(file.get(), FS_IOC_SETFLAGS, &flags) != 0) {
    const int err = errno;
    if (err == EPERM)
      return Error{Errc::unsupported, "making files immutable needs the capability CAP_LINUX_IMMUTABLE", err};
    return Error{Errc::unsupported, "the file system of " + directory + " has no immutable files", err};
  }
  const char byte = 0;
  const bool stopped = ::pwrite(file.get(), &byte, 1, 0) < 0 && errno == EPERM;
  flags &= ~static_cast<unsigned>(FS_IMMUTABLE_FL);
  (void)::ioctl(file.get(), FS_IOC_SETFLAGS, &flags);
  if (!stopped)
    return make_error(Errc::unsupported, "the file system of " + directory +
                                             " lets open files be written although they are immutable");
  return {};
}

Result<void> set_immutable(const std::string& path, bool immutable) {
  UniqueFd file;
  if (const int err = confined::open_regular(confined::absolute(path), O_RDONLY, 0, file))
    return errno_error("open " + path, err);
  unsigned flags = 0;
  if (::ioctl(file.get(), FS_IOC_GETFLAGS, &flags) != 0) {
    if (!immutable) return {};  // no flag support, so nothing to clear
    return errno_error("read the attributes of " + path, errno);
  }
  const bool is = (flags & FS_IMMUTABLE_FL) != 0;
  if (is == immutable) return {};
  flags ^= FS_IMMUTABLE_FL;
  if (::ioctl(file.get(), FS_IOC_SETFLAGS, &flags) != 0) {
    const int err = errno;
    return errno_error(
        (immutable ? "make "
                   : "make mutable (an earlier start fenced it; needs CAP_LINUX_IMMUTABLE, or chattr -i) ") +
            path + (immutable ? " immutable" : ""),
        err);
  }
  return {};
}

Result<void> set_wals_immutable(const std::string& tree, bool immutable, const std::set<std::string>& but) {
  constexpr std::string_view kWal = "-wal";
  TRY_ASSIGN(const std::string data_dir, canonical_path(parent_directory(tree)));
  TRY_ASSIGN(const auto fs, file_system_beneath(data_dir));
  const std::string root = data_dir + tree.substr(tree.rfind('/'));
  if (immutable) TRY(can_be_immutable(root));
  Result<void> first;
  TRY(walk_tree(*fs, root, [&](const std::string& path) -> Result<void> {
    if (!path.ends_with(kWal) || but.contains(path.substr(0, path.size() - kWal.size()))) return {};
    Result<void> done = set_immutable(root + "/" + path, immutable);
    if (done.has_error() && !is_out_of_reach(done.error()) && !first.has_error()) first = std::move(done);
    return {};
  }));
  return first;
}

}  // namespace sluice::storage
