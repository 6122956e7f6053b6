#pragma once

#include <map>
#include <string>

#include "base/errors.h"

namespace sluice::csi {

/// The kubelet's request to mount a volume for a pod.
struct Publication {
  std::string handle;
  std::string path;
  bool is_read_only = false;
  std::map<std::string, std::string> attributes;  ///< only if Driver::reads_attributes()
};

/// The node's side of a CSI driver. Thread-safe. Both operations are idempotent.
class Driver {
 public:
  virtual ~Driver() = default;
  virtual const char* name() const = 0;
  /// False if pods choose the attributes, which then are not even decoded.
  virtual bool reads_attributes() const = 0;
  virtual Result<void> publish(const Publication& volume) = 0;
  virtual Result<void> unpublish(const std::string& handle, const std::string& path) = 0;
};

/// Returns the start of `path` that names its pod. `pods` is the canonical path of the kubelet's directory of
/// that name, with a final slash. Errc::invalid_argument: `path` is not in a pod's directory, or contains a
/// symbolic link.
Result<std::string> pod_directory(const std::string& pods, const std::string& path);

}  // namespace sluice::csi
