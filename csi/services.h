#pragma once

#include <string>

#include "base/errors.h"
#include "csi/volumes.h"

namespace sluice::csi {

/// Serves the kubelet's registration and CSI calls on the Unix socket `path`. Blocks until the descriptor
/// `stop` is readable, and then removes the socket. Errc::io: it cannot listen.
Result<void> serve_kubelet(const std::string& path, const std::string& node_name, Volumes& volumes, int stop);

}  // namespace sluice::csi
