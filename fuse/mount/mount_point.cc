#include "fuse/mount/mount_point.h"

#include <dirent.h>
#include <fcntl.h>
#include <fmt/format.h>
#include <linux/magic.h>
#include <sys/mount.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <sys/vfs.h>
#include <unistd.h>

#include <array>
#include <cerrno>
#include <climits>
#include <cstdlib>
#include <fstream>
#include <string_view>

#include "base/command_text.h"
#include "base/csi_volume.h"
#include "base/fd.h"
#include "base/log.h"
#include "base/mounts.h"
#include "fuse/files/kind.h"
#include "fuse/mount/csi_mount.h"
#include "fuse/mount/fusermount.h"

namespace sluice::fuse {
namespace {

Error bad_mount_point(const std::string& path, std::string_view why) {
  return make_error(Errc::invalid_argument, fmt::format("mount point {}: {}", path, why));
}

bool is_inside(const std::string& path, const std::string& directory) {
  return path == directory || path.starts_with(directory == "/" ? directory : directory + "/");
}

/// True for a side file without a database. A client of a dead node creates journals by path, so they land in
/// the underlying directory while nothing is mounted. The next mount can safely hide them.
bool is_leftover_side_file(const std::string& directory, std::string_view name) {
  const auto side = side_file(name);
  struct stat st{};
  return side && ::lstat((directory + "/" + std::string(side->base)).c_str(), &st) != 0 && errno == ENOENT;
}

Result<void> check_empty(const std::string& path) {
  const DirPtr dir(::opendir(path.c_str()));
  if (!dir) return errno_error("open mount point " + path, errno);
  while (const dirent* entry = ::readdir(dir.get())) {
    const std::string_view name = entry->d_name;
    if (name == "." || name == ".." || name == kCoveredDataName || name == "lost+found") continue;
    if (!is_leftover_side_file(path, name))
      return bad_mount_point(
          path, fmt::format("the directory is not empty (it has \"{}\"); choose an empty one, or let "
                            "`sluice protect` take it over with its files",
                            name));
    LOG_WARN("{}/{} was left by a process that had lost its mount; it stays under the new one", path, name);
  }
  return boost::system::in_place_value;
}

bool link_leads_into(const std::string& link, const std::string& directory) {
  std::array<char, PATH_MAX> target{};
  const ssize_t n = ::readlink(link.c_str(), target.data(), target.size());
  return n > 0 && is_inside(std::string(target.data(), static_cast<std::size_t>(n)), directory);
}

bool process_uses(const std::string& proc, const std::string& path, dev_t device) {
  if (link_leads_into(proc + "/cwd", path) || link_leads_into(proc + "/root", path)) return true;
  if (const DirPtr fds{::opendir((proc + "/fd").c_str())})
    while (const dirent* entry = ::readdir(fds.get()))
      if (entry->d_name[0] != '.' && link_leads_into(proc + "/fd/" + entry->d_name, path)) return true;
  const std::string number = fmt::format(" {:02x}:{:02x} ", major(device), minor(device));
  std::ifstream maps(proc + "/maps");
  std::string line;
  while (std::getline(maps, line))
    if (line.find(number) != std::string::npos) return true;
  return false;
}

}  // namespace

// A killed node leaves an unusable mount behind.
Result<void> detach_if_dead(const std::string& path) {
  if (is_in_csi_volume(path)) return {};  // the plugin detaches it
  // stat(2) may use cached attributes, but statfs(2) always sends a request.
  struct statfs answer{};
  if (::statfs(path.c_str(), &answer) == 0 || (errno != ENOTCONN && errno != ECONNABORTED))
    return boost::system::in_place_value;
  if (mounted_at(path).type != kSluiceMountType)
    return bad_mount_point(path,
                           "a dead mount is there; remove it with: " + shell_command("umount -l {}", path));
  LOG_INFO("detaching the mount that a dead node left at {}", path);
  if (::umount2(path.c_str(), UMOUNT_NOFOLLOW | MNT_DETACH) == 0) return boost::system::in_place_value;
  return errno == EPERM ? fuserunmount(path, true) : Result<void>(errno_error("umount " + path, errno));
}

Result<std::string> resolve_mount_point(const std::string& path) {
  std::array<char, PATH_MAX> resolved{};
  if (::realpath(path.c_str(), resolved.data()) == nullptr) return errno_error("mount point " + path, errno);
  return std::string(resolved.data());
}

Result<std::string> check_mount_point(const std::string& path, const std::string& backing_dir) {
  if (is_in_csi_volume(path)) {
    auto resolved = resolve_mount_point(path);
    if (resolved.has_value() && resolved->ends_with(csi_volume::kMountPoint)) return resolved;
    return bad_mount_point(path,
                           fmt::format("in a CSI volume, use the directory {}", csi_volume::kMountPoint));
  }
  TRY(detach_if_dead(path));
  struct stat st{};
  if (::stat(path.c_str(), &st) != 0) {
    if (errno == ENOENT) return bad_mount_point(path, "no such directory; create it first");
    return errno_error("mount point " + path, errno);
  }
  if (!S_ISDIR(st.st_mode)) return bad_mount_point(path, "not a directory");
  TRY_ASSIGN(std::string absolute, resolve_mount_point(path));
  if (is_inside(absolute, backing_dir) || is_inside(backing_dir, absolute))
    return bad_mount_point(path,
                           fmt::format("overlaps the data directory ({}); choose another", backing_dir));
  if (mounted_at(absolute).type == kSluiceMountType)
    return bad_mount_point(path, "already a Sluice mount; stop that node first (or umount it)");
  TRY(check_empty(absolute));
  return absolute;
}

Result<UniqueFd> mount_fuse(const std::string& path, bool allow_other, const std::string& source) {
  UniqueFd device(::open("/dev/fuse", O_RDWR | O_CLOEXEC));
  if (!device) {
    const int err = errno;
    if (err == EACCES && ::geteuid() != 0) return fusermount(path, allow_other);
    if (err == ENOENT || err == ENODEV || err == ENXIO)
      return Error{Errc::unsupported,
                   "no /dev/fuse: load the fuse module, or give the container --device /dev/fuse", err};
    Error error = errno_error("open /dev/fuse", err);
    if (err == EACCES || err == EPERM) error.message += "; give the container --device /dev/fuse";
    return error;
  }
  const std::string options =
      fmt::format("fd={},rootmode=40000,user_id={},group_id={},default_permissions{}", device.get(),
                  ::geteuid(), ::getegid(), allow_other ? ",allow_other" : "");
  if (::mount(source.c_str(), path.c_str(), kSluiceMountType, MS_NOSUID | MS_NODEV | MS_NOATIME,
              options.c_str()) != 0) {
    const int err = errno;
    if (err == EPERM && ::geteuid() != 0) {
      device.reset();
      return fusermount(path, allow_other);
    }
    if (err == EPERM)
      return Error{Errc::unsupported, "mounting needs CAP_SYS_ADMIN: give the container the capability", err};
    return errno_error("mount " + path, err);
  }
  return device;
}

Result<dev_t> device_of(const std::string& path) {
  const MountEntry here = mounted_at(path);
  if (here.type != kSluiceMountType)
    return make_error(Errc::internal, "mount point " + path + " is not a Sluice mount");
  return here.device;
}

Result<void> unmount(const std::string& path, dev_t device, bool detach) {
  // The path may have been unmounted or mounted over. Never remove another mount.
  const MountEntry here = mounted_at(path);
  if (here.type != kSluiceMountType || here.device != device) return boost::system::in_place_value;
  if (::umount2(path.c_str(), UMOUNT_NOFOLLOW | (detach ? MNT_DETACH : 0)) == 0)
    return boost::system::in_place_value;
  if (errno == EBUSY) return Error{Errc::busy, "mount point " + path + " is in use", EBUSY};
  if (errno == EINVAL) return boost::system::in_place_value;  // no longer a mount point
  if (errno == EPERM) return fuserunmount(path, detach);
  return errno_error("umount " + path, errno);
}

std::string mount_users(const std::string& path, dev_t device) {
  std::string users;
  const DirPtr processes(::opendir("/proc"));
  if (!processes) return users;
  while (const dirent* entry = ::readdir(processes.get())) {
    if (entry->d_name[0] < '1' || entry->d_name[0] > '9') continue;
    const std::string proc = std::string("/proc/") + entry->d_name;
    if (!process_uses(proc, path, device)) continue;
    std::string name;
    std::getline(std::ifstream(proc + "/comm"), name);
    users += fmt::format("{}{} ({})", users.empty() ? "" : ", ", entry->d_name, name);
  }
  return users;
}

}  // namespace sluice::fuse
