#pragma once

#include <map>
#include <memory>
#include <string>

#include "csi/volume.h"

namespace sluice::csi {

/// The volumes of one machine, by their target paths. The mount table is their only lasting record.
/// Thread-safe. Errc::invalid_argument: the path is not in a pod's directory, or contains a symbolic link.
class Volumes {
 public:
  /// `pods` is the canonical path of the kubelet's directory of that name. `scratch`: see mount_socket().
  Volumes(const std::string& pods, int scratch) : prefix_(pods + "/"), scratch_(scratch) {}

  /// Serves the volumes that an earlier process has published. Logs failures.
  void resume() EXCLUDES(mutex_);
  /// Idempotent. Errc::too_large: the pod has too many volumes.
  Result<void> publish(const std::string& path) EXCLUDES(mutex_);
  /// Idempotent. Ends the FUSE mount, even if its server is running.
  Result<void> unpublish(const std::string& path) EXCLUDES(mutex_);

 private:
  /// Returns the start of `path` that names its pod.
  Result<std::string> pod_of(const std::string& path) const;

  const std::string prefix_;
  const int scratch_;
  Mutex mutex_;
  std::map<std::string, std::shared_ptr<Volume>> volumes_ GUARDED_BY(mutex_);
};

}  // namespace sluice::csi
