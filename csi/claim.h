// The contract between the provisioner and the driver for PersistentVolumeClaims.
//
// A claim's PersistentVolume is named sluice-UID, after the claim's UID. Its handle is NAMESPACE_CLAIM:UID,
// and its attributes are options for `sluice volumes serve`. That service and the bucket know the volume as
// NAMESPACE_CLAIM, so that a rebuilt cluster finds its data. Neither part can contain an underscore.
#pragma once

#include <boost/json.hpp>
#include <string>

#include "base/errors.h"

namespace sluice::csi {

/// The driver's name in Kubernetes, and the provisioner of its storage classes.
inline constexpr const char* kClaimDriver = "sluice-volumes";
inline constexpr const char* kPersistentVolumePrefix = "sluice-";

struct VolumeHandle {
  std::string name;  ///< NAMESPACE_CLAIM
  std::string uid;

  static VolumeHandle of_claim(const boost::json::value& claim);
  /// Errc::invalid_argument: `text` is not a handle of this driver.
  static Result<VolumeHandle> parse(const std::string& text);
  std::string text() const { return name + ":" + uid; }
};

/// Returns a claim's options: its class's parameters, overridden by its annotations `sluice/OPTION`. The
/// claim's author is not trusted. Errc::invalid_argument says why the claim cannot have a volume.
Result<boost::json::object> claim_options(const boost::json::value& claim,
                                          const boost::json::value& storage_class);

}  // namespace sluice::csi
