#pragma once

#include <csignal>
#include <string>

#include "base/errors.h"
#include "csi/driver.h"

namespace sluice::csi {

/// Serves the kubelet's registration and CSI calls on the Unix socket `path`. Blocks until a signal of
/// `stop` arrives, and then removes the socket. All threads must block those signals. Errc::io: it cannot
/// listen.
Result<void> serve_kubelet(const std::string& path, const std::string& node_name, Driver& driver,
                           const sigset_t& stop);

}  // namespace sluice::csi
