#include <linux/capability.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <array>
#include <filesystem>
#include <fstream>

#include "base/kernel.h"
#include "base/os.h"
#include "fuse/mount/csi_mount.h"
#include "fuse/mount/trial_mount.h"
#include "server/doctor/checks.h"

namespace sluice::server {
namespace {

using Level = Finding::Level;

bool may_use_passthrough() {
  __user_cap_header_struct header{_LINUX_CAPABILITY_VERSION_3, 0};
  std::array<__user_cap_data_struct, _LINUX_CAPABILITY_U32S_3> sets{};
  if (::syscall(SYS_capget, &header, sets.data()) != 0 ||
      (sets[0].effective & CAP_TO_MASK(CAP_SYS_ADMIN)) == 0)
    return false;
  // Only the initial user namespace maps all users.
  std::ifstream map("/proc/self/uid_map");
  std::uint64_t inside = 0, outside = 0, count = 0;
  return !(map >> inside >> outside >> count) || count == UINT32_MAX;
}

bool serves_other_users(const Config& config) {
  return config.allow_other || (config.owner && config.owner->uid != ::geteuid());
}

Result<fuse::KernelFeatures> mount_temporarily(const Config& config) {
  std::error_code unusable;
  const std::filesystem::path temporary = std::filesystem::temp_directory_path(unusable);
  std::string directory = (unusable ? "/tmp" : temporary) / "sluice-doctor-XXXXXX";
  if (::mkdtemp(directory.data()) == nullptr)
    return errno_error("a trial mount needs a writable $TMPDIR: create " + directory, errno);
  const Result<std::string> path = canonical_path(directory);
  auto features = fuse::trial_mount(path.has_value() ? *path : directory, serves_other_users(config));
  ::rmdir(directory.c_str());
  return features;
}

Finding check_passthrough(const Config& config, const fuse::KernelFeatures& kernel) {
  if (config.io == IoChoice::plain) return {Level::ok, "passthrough", "turned off by --io plain"};
  if (kernel.passthrough && may_use_passthrough()) return {Level::ok, "passthrough", "available"};
  return {config.io == IoChoice::native ? Level::error : Level::warning, "passthrough",
          std::string("not available, which makes WAL commits slower; ") +
              (kernel.passthrough ? "run as root with CAP_SYS_ADMIN, outside a user namespace"
                                  : "use Linux 6.9 or later with CONFIG_FUSE_PASSTHROUGH")};
}

Finding check_hot_restart(const Config& config, const fuse::KernelFeatures& kernel) {
  if (kernel.resend && config.hot_restart.value_or(true)) return {Level::ok, "hot restart", "available"};
  return {Level::warning, "hot restart",
          std::string("off, so a crash of Sluice breaks open connections; ") +
              (kernel.resend ? "set --hot-restart" : "use Linux 6.9 or later")};
}

Finding check_file_limit() {
  constexpr rlim_t kComfortable = 8192;
  rlimit limit{};
  ::getrlimit(RLIMIT_NOFILE, &limit);
  const std::string text = fmt::format("up to {} open files", limit.rlim_max);
  if (limit.rlim_max >= kComfortable) return {Level::ok, "limits", text};
  return {Level::warning, "limits",
          text + ", and each open database needs several; raise `ulimit -Hn` or LimitNOFILE="};
}

}  // namespace

Findings check_machine(const Config& config) {
  Findings findings{{Level::ok, "kernel", "Linux " + kernel_release()}};
  if (fuse::is_in_csi_volume(config.mountpoint)) {
    findings.push_back({Level::ok, "FUSE", "left to the CSI plugin, which permits no trial mount"});
    findings.push_back(check_file_limit());
    return findings;
  }
  const auto kernel = mount_temporarily(config);
  findings.push_back(finding_of("FUSE", kernel, "a trial mount works"));
  if (kernel.has_value()) {
    findings.push_back(check_passthrough(config, *kernel));
    findings.push_back(check_hot_restart(config, *kernel));
  }
  findings.push_back(check_file_limit());
  if (config.mountpoint.empty() || serves_other_users(config)) return findings;
  findings.push_back(
      {Level::warning, "users",
       fmt::format("only user {} can use the mount; for an application of another user, set --owner UID:GID",
                   ::geteuid())});
  return findings;
}

}  // namespace sluice::server
