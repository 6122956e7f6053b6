#include "csi/mounter.h"

#include <fcntl.h>
#include <linux/magic.h>
#include <sched.h>
#include <sys/mount.h>
#include <sys/prctl.h>
#include <sys/un.h>
#include <sys/vfs.h>
#include <sys/wait.h>

#include <csignal>
#include <future>
#include <map>
#include <thread>

#include "base/confined.h"
#include "base/csi_volume.h"
#include "base/mounts.h"
#include "base/subprocess.h"

namespace sluice::csi {
namespace {

constexpr unsigned kMountAttributes = MOUNT_ATTR_NOSUID | MOUNT_ATTR_NODEV | MOUNT_ATTR_NOATIME;

std::string fuse_path(const std::string& volume) {
  return volume + "/" + csi_volume::kMountPoint;
}

std::string socket_path(const std::string& volume) {
  return volume + "/" + csi_volume::kSocket;
}

/// fsopen(2). An option without a value is a flag.
Result<UniqueFd> configure(const std::string& type, const std::map<std::string, std::string>& options) {
  UniqueFd context(::fsopen(type.c_str(), FSOPEN_CLOEXEC));
  if (!context) return errno_error("prepare a mount of " + type + ", which needs a privileged plugin", errno);
  for (const auto& [key, value] : options)
    if (::fsconfig(context.get(), value.empty() ? FSCONFIG_SET_FLAG : FSCONFIG_SET_STRING, key.c_str(),
                   value.empty() ? nullptr : value.c_str(), 0) != 0)
      return errno_error("set the mount option " + key, errno);
  return context;
}

/// Follows no symbolic link at the end of `path`.
Result<void> attach(const UniqueFd& mount, const std::string& path) {
  if (::move_mount(mount.get(), "", AT_FDCWD, path.c_str(), MOVE_MOUNT_F_EMPTY_PATH) == 0) return {};
  return errno_error("mount " + path, errno);
}

Result<void> detach(const std::string& path) {
  if (::umount2(path.c_str(), MNT_DETACH | UMOUNT_NOFOLLOW) == 0 || errno == EINVAL) return {};
  return errno_error("unmount " + path, errno);
}

Result<void> remove_target(const std::string& path) {
  const int err = confined::remove_directory(confined::absolute(path));
  return err == 0 || err == ENOENT ? Result<void>() : errno_error("remove " + path, err);
}

// FUSE reports thread IDs in the PID namespace of the process that created the file system, and a node
// recognises its own requests by them. setns(2) applies only to children, and leaves the calling thread
// unable to start threads, so this function needs a thread of its own.
Result<void> create_in_namespace_of(pid_t server, int context) {
  constexpr int kLimit_ms = 5000;  // root in the pod can stop the child
  const UniqueFd process = open_pidfd(server);
  if (!process || ::setns(process.get(), CLONE_NEWPID) != 0)
    return errno_error("enter the container's PID namespace", errno);
  const pid_t child = ::_Fork();  // skips gRPC's fork handlers
  if (child < 0) return errno_error("fork in the container's PID namespace", errno);
  if (child == 0) {
    ::prctl(PR_SET_PDEATHSIG, SIGKILL);
    ::_exit(::fsconfig(context, FSCONFIG_CMD_CREATE, nullptr, nullptr, 0) == 0 ? 0 : errno);
  }
  if (!wait_readable(open_pidfd(child).get(), kLimit_ms)) ::kill(child, SIGKILL);
  int status = 0;
  if (TEMP_FAILURE_RETRY(::waitpid(child, &status, 0)) < 0) return errno_error("waitpid", errno);
  if (status == 0) return {};
  return errno_error("create the FUSE file system", WIFEXITED(status) ? WEXITSTATUS(status) : EINTR);
}

}  // namespace

// The file system itself is read-only before a pod sees it. Even root in the pod therefore cannot replace a
// name that the plugin uses, whatever flags the container's mount has.
Result<void> mount_volume(const std::string& volume) {
  const MountEntry present = mounted_at(volume);
  if (present.source == csi_volume::kDriver) return {};
  if (!present.type.empty()) return make_error(Errc::exists, "another file system is mounted at " + volume);
  if (const int err = confined::make_directory(confined::absolute(volume), 0700); err != 0 && err != EEXIST)
    return errno_error("create " + volume, err);
  TRY_ASSIGN(const UniqueFd context,
             configure("tmpfs", {{"source", csi_volume::kDriver}, {"mode", "555"}, {"size", "4k"}}));
  if (::fsconfig(context.get(), FSCONFIG_CMD_CREATE, nullptr, nullptr, 0) != 0)
    return errno_error("create a tmpfs", errno);
  const UniqueFd root(::fsmount(context.get(), FSMOUNT_CLOEXEC, kMountAttributes));
  int err = root ? confined::make_directory({root.get(), csi_volume::kMountPoint}, 0) : errno;
  if (err == 0) err = confined::make_node({root.get(), csi_volume::kSocket}, S_IFSOCK);
  if (err != 0) return errno_error("fill the tmpfs", err);
  if (::fsconfig(context.get(), FSCONFIG_SET_FLAG, "ro", nullptr, 0) != 0 ||
      ::fsconfig(context.get(), FSCONFIG_CMD_RECONFIGURE, nullptr, nullptr, 0) != 0)
    return errno_error("make the tmpfs read-only", errno);
  return attach(root, volume);
}

Result<void> unmount_volume(const std::string& volume) {
  if (mounted_at(volume).source == csi_volume::kDriver) {
    TRY(unmount_fuse(volume));
    TRY(detach(volume));
  }
  return remove_target(volume);
}

Result<UniqueFd> mount_socket(const std::string& volume, int scratch) {
  constexpr int kBacklog = 8;
  constexpr int kPassRights = 83;                         // SO_PASSRIGHTS, since Linux 6.16
  const confined::Path name{scratch, ".sluice-csi.new"};  // the kubelet ignores names with a leading dot
  UniqueFd socket(::socket(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0));
  if (!socket) return errno_error("socket", errno);
  const int off = 0;
  (void)::setsockopt(socket.get(), SOL_SOCKET, kPassRights, &off, sizeof off);
  sockaddr_un address{AF_UNIX, {}};
  (confined::descriptor_path(scratch) + "/" + name.relative)
      .copy(address.sun_path, sizeof address.sun_path - 1);
  (void)confined::unlink(name);
  if (::bind(socket.get(), reinterpret_cast<sockaddr*>(&address), sizeof address) != 0 ||
      ::listen(socket.get(), kBacklog) != 0)
    return errno_error("listen for " + volume, errno);
  if (const int err = confined::chmod(name, 0666)) return errno_error("chmod " + name.relative, err);
  const UniqueFd mount(::open_tree(scratch, name.relative.c_str(), OPEN_TREE_CLONE | OPEN_TREE_CLOEXEC));
  if (!mount) return errno_error("bind-mount " + name.relative, errno);
  TRY(detach(socket_path(volume)));
  TRY(attach(mount, socket_path(volume)));
  (void)confined::unlink(name);
  return socket;
}

// Without allow_other, the kernel sends the server no request on behalf of root. The pod's server can
// therefore neither block nor deceive the plugin, the kubelet or the container runtime.
Result<FuseConnection> mount_fuse(const std::string& volume, const ucred& server,
                                  const std::string& container) {
  UniqueFd device(::open("/dev/fuse", O_RDWR | O_CLOEXEC));
  if (!device) return errno_error("open /dev/fuse, which needs the kernel module fuse", errno);
  TRY_ASSIGN(const UniqueFd context, configure("fuse", {{"source", container},
                                                        {"subtype", "sluice"},
                                                        {"fd", std::to_string(device.get())},
                                                        {"rootmode", "40000"},
                                                        {"user_id", std::to_string(server.uid)},
                                                        {"group_id", std::to_string(server.gid)},
                                                        {"default_permissions", ""}}));
  TRY(std::async(std::launch::async, create_in_namespace_of, server.pid, context.get()).get());
  const UniqueFd mount(::fsmount(context.get(), FSMOUNT_CLOEXEC, kMountAttributes));
  if (!mount) return errno_error("mount FUSE", errno);
  TRY(attach(mount, fuse_path(volume)));
  auto abort_file = open_fuse_abort_file(mounted_at(fuse_path(volume)).device);
  if (abort_file.has_value()) return FuseConnection{std::move(device), std::move(*abort_file)};
  device.reset();
  TRY(detach(fuse_path(volume)));
  return abort_file.error();
}

std::string fuse_container(const std::string& volume) {
  return mounted_at(fuse_path(volume)).source;
}

// The mount keeps its device number from being reused, so the abort cannot hit another pod's connection.
//
// The abort cannot end a request that the kernel is copying to or from a process, and that process can delay
// the copy for ever with a page that never arrives. umount2(2) would wait for the request, and not even
// SIGKILL would end this process. An aborted connection gets no new requests, so it is safe once it has none.
Result<void> unmount_fuse(const std::string& volume) {
  const std::vector<MountEntry> mounts = list_mounts();
  if (mounts.empty()) return make_error(Errc::io, "cannot read /proc/self/mountinfo");
  MountEntry mount;
  for (const MountEntry& one : mounts)
    if (one.path == fuse_path(volume)) mount = one;
  if (mount.type != kSluiceMountType) return {};
  TRY_ASSIGN(const UniqueFd abort_file, open_fuse_abort_file(mount.device));
  if (::write(abort_file.get(), "1", 1) != 1) return errno_error("abort " + mount.path, errno);
  for (int attempt = 0; attempt < 50; ++attempt) {
    TRY_ASSIGN(const bool has_requests, has_fuse_requests(mount.device));
    if (!has_requests) return detach(mount.path);
    std::this_thread::sleep_for(std::chrono::milliseconds(10));
  }
  return make_error(Errc::busy, "cannot unmount " + mount.path +
                                    " yet, because a process holds one of its requests; if this lasts, "
                                    "delete the pods that share a volume with this pod");
}

// The mount gets its flags before it is attached, because a later change would not propagate to the host.
Result<void> bind_fuse(const std::string& source, const std::string& target, bool is_read_only) {
  const UniqueFd mount(::open_tree(AT_FDCWD, source.c_str(), OPEN_TREE_CLONE | OPEN_TREE_CLOEXEC));
  struct statfs status{};
  if (!mount || ::fstatfs(mount.get(), &status) != 0) return errno_error("bind-mount " + source, errno);
  // If the volume has just ended, the pod would write to the directory beneath it.
  if (status.f_type != FUSE_SUPER_MAGIC) return make_error(Errc::unavailable, source + " is not mounted");
  mount_attr flags{};
  flags.attr_set = MOUNT_ATTR_NOSUID | MOUNT_ATTR_NODEV;
  if (is_read_only) flags.attr_set |= MOUNT_ATTR_RDONLY;
  if (::mount_setattr(mount.get(), "", AT_EMPTY_PATH, &flags, sizeof flags) != 0)
    return errno_error("set the flags of a mount, which needs Linux 5.12", errno);
  if (const int err = confined::make_directory(confined::absolute(target), 0700); err != 0 && err != EEXIST)
    return errno_error("create " + target, err);
  return attach(mount, target);
}

Result<void> unbind_fuse(const std::string& target) {
  if (mounted_at(target).type == kSluiceMountType) TRY(detach(target));
  return remove_target(target);
}

}  // namespace sluice::csi
