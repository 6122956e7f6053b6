// Lets a command change a volume whose containers are stopped, by mounting it as a container would.
#pragma once

#include <memory>

#include "cli/client_support.h"

namespace sluice::cli {

enum class RunningContainers { allowed, refused };

/// If `node` names a volume that is not in use, keeps it mounted until the result is destroyed, which waits
/// for the last upload. Does nothing for any other node. Errc::in_use: a container has the volume, on another
/// machine or against `containers`.
Result<std::shared_ptr<void>> mount_idle_volume(const NodeArguments& node, RunningContainers containers);

}  // namespace sluice::cli
