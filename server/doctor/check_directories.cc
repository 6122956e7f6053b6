#include <fcntl.h>
#include <linux/magic.h>
#include <sys/stat.h>
#include <sys/vfs.h>
#include <unistd.h>

#include <filesystem>
#include <map>

#include "base/os.h"
#include "base/temp_file.h"
#include "fuse/mount/csi_mount.h"
#include "fuse/mount/mount_point.h"
#include "process/table.h"
#include "server/doctor/checks.h"
#include "storage/data_directory_check.h"
#include "storage/wal/write_stop.h"

namespace sluice::server {
namespace {

using Level = Finding::Level;

bool is_missing(const std::string& path) {
  return ::access(path.c_str(), F_OK) != 0 && errno == ENOENT;
}

/// `path`, or the ancestor in which the node would create it.
std::string nearest_existing(std::filesystem::path path) {
  while (is_missing(path)) path = path.parent_path();
  return path;
}

Result<void> check_writable(const std::string& directory) {
  const auto file = TempFile::create(directory, ".sluice-doctor-");
  if (file.has_value()) return {};
  return make_error(
      file.error().code,
      fmt::format("cannot create files in {}: {}; choose another directory, or run as its owner", directory,
                  std::generic_category().message(file.error().sys_errno)));
}

bool is_locked(const std::string& data_dir) {
  const UniqueFd file(::open((data_dir + "/lock").c_str(), O_RDONLY | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK));
  struct flock range{};
  range.l_type = F_WRLCK;
  return file && ::fcntl(file.get(), F_OFD_GETLK, &range) == 0 && range.l_type != F_UNLCK;
}

// Sends no request to the mount, which could hang.
bool is_mounted(const std::string& path) {
  const Result<std::string> resolved = fuse::resolve_mount_point(path);
  return fuse::device_of(resolved.has_value() ? *resolved : path).has_value();
}

Result<void> check_data(const Config& config, const std::string& existing) {
  if (is_locked(config.data_dir) && !is_mounted(config.mountpoint))
    return make_error(
        Errc::in_use,
        config.data_dir + " is in use by a node with another mount point; give each node its own --data");
  TRY(check_writable(existing));
  if (is_missing(config.data_dir)) return {};
  TRY_ASSIGN(const auto files, file_system_beneath(existing));
  return storage::check_data_directory(*files, existing);
}

/// Returns a parent of the mount point that the user of --owner cannot enter, or an empty path.
std::filesystem::path closed_parent(const std::filesystem::path& mountpoint, const Owner& owner) {
  for (std::filesystem::path path = mountpoint.parent_path(); owner.uid != 0 && path.has_relative_path();
       path = path.parent_path()) {
    struct stat st{};
    if (::stat(path.c_str(), &st) != 0) continue;
    const mode_t search = st.st_uid == owner.uid ? S_IXUSR : st.st_gid == owner.gid ? S_IXGRP : S_IXOTH;
    if ((st.st_mode & search) == 0) return path;
  }
  return {};
}

Finding check_fencing(const std::string& directory) {
  const Result<void> immutable = storage::can_be_immutable(directory);
  if (immutable.has_value()) return {Level::ok, "fencing", "files can be made immutable"};
  return {
      Level::warning, "fencing",
      immutable.error().message +
          "; a node with elections then uses the slower I/O path. Grant CAP_LINUX_IMMUTABLE, and use ext4"};
}

Finding check_mount_directory(const Config& config) {
  const std::string& path = config.mountpoint;
  if (is_running(config)) return {Level::ok, "mount point", "the node is running, and mounted at " + path};
  if (struct statfs answer{}; is_mounted(path) && ::statfs(path.c_str(), &answer) != 0 && errno != EACCES)
    return {
        Level::warning, "mount point",
        "a node has died and left its mount at " + path + "; start the node, then restart the applications"};
  if (is_mounted(path))
    return {Level::error, "mount point",
            "a node with another data directory is mounted at " + path + "; choose another mount point"};
  if (is_missing(path))
    return finding_of("mount point", check_writable(nearest_existing(path)), path + " will be created");
  return finding_of("mount point", fuse::check_mount_point(path, config.data_dir + "/fs"),
                    path + " is empty");
}

}  // namespace

Finding check_file_system(const std::string& directory) {
  constexpr const char* kRemote =
      "a network or FUSE file system, whose locks and syncs Sluice cannot rely on";
  static const std::map<std::uint32_t, const char*> kUnsuitable = {
      {NFS_SUPER_MAGIC, kRemote},
      {CIFS_SUPER_MAGIC, kRemote},
      {SMB2_SUPER_MAGIC, kRemote},
      {V9FS_MAGIC, kRemote},
      {FUSE_SUPER_MAGIC, kRemote},
      {CEPH_SUPER_MAGIC, kRemote},
      {TMPFS_MAGIC, "in memory, so a reboot erases it"},
      {OVERLAYFS_SUPER_MAGIC, "in the container, so removing the container erases it"}};
  struct statfs found{};
  if (::statfs(directory.c_str(), &found) != 0)
    return {Level::error, "file system", errno_error("statfs " + directory, errno).message};
  if (const auto unsuitable = kUnsuitable.find(static_cast<std::uint32_t>(found.f_type));
      unsuitable != kUnsuitable.end())
    return {Level::warning, "file system",
            fmt::format("the data directory is {}; use a disk with a local file system such as ext4",
                        unsuitable->second)};
  constexpr double kLittleSpace = 1 << 30;  // the default limit of one change log
  const double free = static_cast<double>(found.f_bavail) * static_cast<double>(found.f_bsize);
  if (free >= kLittleSpace) return {Level::ok, "file system", human_bytes(free) + " free"};
  return {Level::warning, "file system",
          "only " + human_bytes(free) + " free; enlarge the disk, or lower --retention-bytes"};
}

bool is_running(const Config& config) {
  return is_locked(config.data_dir) && is_mounted(config.mountpoint);
}

Findings check_directories(const Config& config) {
  const Result<std::string> existing = canonical_path(nearest_existing(config.data_dir));
  const Result<void> usable = existing.has_value() ? check_data(config, *existing) : existing.error();
  Findings findings{
      finding_of("data directory", usable,
                 config.data_dir + (is_missing(config.data_dir) ? " will be created" : " is usable"))};
  if (usable.has_value()) {
    findings.push_back(check_file_system(*existing));
    if (config.io != IoChoice::plain && !fuse::is_in_csi_volume(config.mountpoint))
      findings.push_back(check_fencing(*existing));
  }
  findings.push_back(check_mount_directory(config));
  if (const std::string closed = config.owner ? closed_parent(config.mountpoint, *config.owner) : "";
      !closed.empty())
    findings.push_back({Level::warning, "users",
                        "the user of --owner may be unable to enter " + closed +
                            "; move the mount point, or change that directory's mode"});
  return findings;
}

}  // namespace sluice::server
