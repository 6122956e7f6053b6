#pragma once

#include <map>
#include <memory>
#include <set>
#include <string>

#include "base/csi_volume.h"
#include "base/function_ref.h"
#include "csi/driver.h"
#include "csi/volume.h"

namespace sluice::csi {

/// The inline volumes of one machine, by their target paths. The mount table is their only lasting record.
/// Thread-safe. Errc::invalid_argument: the path is not in a pod's directory, or contains a symbolic link.
///
/// A pod can delay the calls for its own volume, so they hold no lock that another volume needs. Each takes
/// one thread at most: Errc::busy means that an earlier call for that volume is still running.
class Volumes final : public Driver {
 public:
  /// `pods`: see pod_directory(). `scratch`: see mount_socket().
  Volumes(std::string pods, int scratch) : prefix_(std::move(pods)), scratch_(scratch) {}

  const char* name() const override { return csi_volume::kDriver; }
  bool reads_attributes() const override { return false; }
  /// Serves the volumes that an earlier process has published. Logs failures.
  void resume() EXCLUDES(mutex_);
  /// Idempotent. Errc::too_large: the pod has too many volumes.
  Result<void> publish(const Publication& volume) override EXCLUDES(mutex_);
  /// Idempotent. Ends the FUSE mount, even if its server is running.
  Result<void> unpublish(const std::string& handle, const std::string& path) override EXCLUDES(mutex_);

 private:
  /// Runs `change` as the only call for the volume.
  Result<void> run_alone(const std::string& path, FunctionRef<Result<void>()> change) EXCLUDES(mutex_);
  Result<void> serve(const std::string& path) EXCLUDES(mutex_);

  const std::string prefix_;
  const int scratch_;
  Mutex mutex_{"Volumes"};
  std::map<std::string, std::shared_ptr<Volume>> volumes_ GUARDED_BY(mutex_);
  std::set<std::string> running_ GUARDED_BY(mutex_);  ///< the paths with a call
};

}  // namespace sluice::csi
