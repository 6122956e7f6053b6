#include "fuse/mount/trial_mount.h"

#include <poll.h>
#include <unistd.h>

#include <vector>

#include "fuse/mount/mount_point.h"
#include "fuse/session/passthrough.h"

namespace sluice::fuse {

Result<KernelFeatures> trial_mount(const std::string& path, bool allow_other) {
  constexpr int kInitLimit_ms = 5000;
  std::vector<std::byte> request(64 * 1024);  // the kernel refuses a small buffer
  TRY_ASSIGN(UniqueFd connection, mount_fuse(path, allow_other));
  pollfd readable{connection.get(), POLLIN, 0};
  const ssize_t size = ::poll(&readable, 1, kInitLimit_ms) == 1
                           ? ::read(connection.get(), request.data(), request.size())
                           : -1;
  connection.reset();  // otherwise the unmount could wait for the reply
  TRY_ASSIGN(const dev_t device, device_of(path));
  TRY(unmount(path, device, true));
  if (size <= 0) return make_error(Errc::unsupported, "the kernel mounts, but sends no FUSE request");
  InitPatch init(0);
  init.on_request(request.data(), static_cast<std::size_t>(size));
  return KernelFeatures{init.offered(), init.can_resend()};
}

}  // namespace sluice::fuse
