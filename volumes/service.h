// `sluice volumes serve`: the volumes of one machine, behind Docker's volume plugin protocol, which Podman
// and sluice-csi speak too (https://docs.docker.com/engine/extend/plugins_volume/).
#pragma once

#include <string>

#include "volumes/host.h"

namespace sluice::volumes {

struct VolumeServiceOptions {
  VolumeHost host;
  std::string socket = "/run/docker/plugins/sluice.sock";
  std::string metrics_address;  ///< HOST:PORT for GET /metrics; empty: only on the socket
  bool stops_volumes = false;   ///< a stop also ends the volumes that are in use
};

/// Serves until a stop signal, and then waits a while for the uploads of unused volumes. The process must
/// have no other thread, and must exit afterwards: the volumes' threads may be blocked on the bucket.
Result<void> serve_volumes(const VolumeServiceOptions& options);

}  // namespace sluice::volumes
