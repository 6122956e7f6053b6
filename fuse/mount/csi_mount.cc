#include "fuse/mount/csi_mount.h"

#include <sys/socket.h>
#include <sys/un.h>

#include <array>
#include <thread>

#include "base/clock.h"
#include "base/confined.h"
#include "base/csi_volume.h"
#include "base/descriptor_passing.h"
#include "base/log.h"
#include "base/mounts.h"
#include "base/os.h"
#include "base/subprocess.h"

namespace sluice::fuse {
namespace {

constexpr int kPluginWait_ms = 60'000;
constexpr const char* kPluginRemedy =
    "check its pod on this machine, and that the volume's mountPropagation is HostToContainer";

Result<UniqueFd> connect_to_plugin(const std::string& volume) {
  UniqueFd directory;
  if (const int err = confined::open(confined::absolute(volume), O_PATH | O_DIRECTORY, 0, directory))
    return errno_error("open " + volume, err);
  sockaddr_un address{AF_UNIX, {}};  // too short for the volume's own path
  (confined::descriptor_path(directory.get()) + "/" + csi_volume::kSocket)
      .copy(address.sun_path, sizeof address.sun_path - 1);
  UniqueFd socket(::socket(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC | SOCK_NONBLOCK, 0));
  if (!socket) return errno_error("socket", errno);
  const MonotonicTime deadline = deadline_in(std::chrono::milliseconds(kPluginWait_ms));
  for (bool first = true; ::connect(socket.get(), reinterpret_cast<sockaddr*>(&address), sizeof address) != 0;
       first = false) {
    const Error error = errno_error("cannot reach the CSI plugin", errno);
    if (monotonic_now() >= deadline)
      return make_error(Errc::unavailable, error.message + "; " + kPluginRemedy);
    if (first) LOG_WARN("{}; waiting for it", error.message);
    std::this_thread::sleep_for(std::chrono::milliseconds(100));
  }
  return socket;
}

Result<UniqueFd> receive_from_plugin(int socket) {
  std::array<std::byte, 1024> text{};
  ReceivedMessage message;
  if (wait_readable(socket, kPluginWait_ms)) message = receive_with_fd(socket, 0, text);
  if (message.fd) return std::move(message.fd);
  if (message.size == 0)
    return make_error(Errc::unavailable, fmt::format("the CSI plugin did not answer; {}", kPluginRemedy));
  return make_error(Errc::unavailable,
                    fmt::format("the CSI plugin did not mount: {}", as_text(text).substr(0, message.size)));
}

}  // namespace

bool is_in_csi_volume(const std::string& path) {
  const auto parent = canonical_path(parent_directory(path.substr(0, path.find_last_not_of('/') + 1)));
  return parent.has_value() && mounted_at(*parent).source == csi_volume::kDriver;
}

Result<CsiMount> mount_through_csi(const std::string& path, bool allow_other) {
  if (allow_other)
    return make_error(Errc::invalid_argument,
                      "a CSI volume serves only the node's own user; run the application as that user, and "
                      "omit --allow-other and --owner");
  TRY_ASSIGN(const UniqueFd socket, connect_to_plugin(parent_directory(path)));
  CsiMount mount;
  TRY_ASSIGN(mount.device, receive_from_plugin(socket.get()));
  TRY_ASSIGN(mount.abort_file, receive_from_plugin(socket.get()));
  if (mounted_at(path).type != kSluiceMountType)
    return make_error(Errc::invalid_argument, "the CSI plugin's mount is not visible at " + path +
                                                  "; set the volume's mountPropagation to HostToContainer");
  return mount;
}

}  // namespace sluice::fuse
