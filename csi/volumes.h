#pragma once

#include <map>
#include <memory>
#include <set>
#include <string>

#include "base/function_ref.h"
#include "csi/volume.h"

namespace sluice::csi {

/// The volumes of one machine, by their target paths. The mount table is their only lasting record.
/// Thread-safe. Errc::invalid_argument: the path is not in a pod's directory, or contains a symbolic link.
///
/// A pod can delay the calls for its own volume, so they hold no lock that another volume needs. Each takes
/// one thread at most: Errc::busy means that an earlier call for that volume is still running.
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
  /// Runs `change` as the only call for the volume.
  Result<void> run_alone(const std::string& path, FunctionRef<Result<void>()> change) EXCLUDES(mutex_);
  /// Returns the start of `path` that names its pod.
  Result<std::string> pod_of(const std::string& path) const;

  const std::string prefix_;
  const int scratch_;
  Mutex mutex_{"Volumes"};
  std::map<std::string, std::shared_ptr<Volume>> volumes_ GUARDED_BY(mutex_);
  std::set<std::string> running_ GUARDED_BY(mutex_);  ///< the paths with a call
};

}  // namespace sluice::csi
