#include "csi/volumes.h"

#include <algorithm>

#include "base/log.h"
#include "base/mounts.h"

namespace sluice::csi {

void Volumes::resume() {
  for (const MountEntry& mount : list_mounts()) {
    // A subPath is a bind mount with the same source.
    if (mount.source != csi_volume::kDriver || !mount.path.starts_with(prefix_) ||
        mount.path.find("/volumes/kubernetes.io~csi/") == std::string::npos)
      continue;
    if (const Result<void> done = serve(mount.path); done.has_error()) LOG_ERROR("{}", done.error().message);
  }
}

Result<void> Volumes::run_alone(const std::string& path, FunctionRef<Result<void>()> change) {
  if (MutexLock lock(mutex_); !running_.insert(path).second)
    return make_error(Errc::busy, "an earlier call for " + path + " is still running; try again");
  Result<void> outcome = change();
  MutexLock lock(mutex_);
  running_.erase(path);
  return outcome;
}

Result<void> Volumes::publish(const Publication& volume) {
  if (!volume.is_read_only) return serve(volume.path);
  return make_error(Errc::invalid_argument,
                    "a node writes through its mount; remove readOnly from the volume");
}

// No pod can delay these steps, because they touch no FUSE mount and no running Volume.
Result<void> Volumes::serve(const std::string& path) {
  constexpr int kMaxPerPod = 4;  // Kubernetes does not limit inline volumes
  TRY_ASSIGN(const std::string pod, pod_directory(prefix_, path));
  return run_alone(path, [&]() -> Result<void> {
    MutexLock lock(mutex_);
    if (volumes_.contains(path)) return {};
    if (std::ranges::count_if(volumes_, [&](const auto& v) { return v.first.starts_with(pod); }) >=
        kMaxPerPod)
      return make_error(Errc::too_large, fmt::format("a pod can have at most {} Sluice volumes", kMaxPerPod));
    TRY(mount_volume(path));
    TRY_ASSIGN(UniqueFd listener, mount_socket(path, scratch_));
    volumes_.emplace(path, Volume::start(path, std::move(listener)));
    return {};
  });
}

Result<void> Volumes::unpublish(const std::string& /*handle*/, const std::string& path) {
  TRY(pod_directory(prefix_, path));
  return run_alone(path, [&] {
    std::shared_ptr<Volume> volume;
    {
      MutexLock lock(mutex_);
      if (const auto entry = volumes_.extract(path)) volume = entry.mapped();
    }
    if (volume != nullptr) volume->stop();
    return unmount_volume(path);
  });
}

}  // namespace sluice::csi
