// Lets a command change a volume, by mounting it as a container would. The functions block.
#pragma once

#include <memory>

#include "host/local_node.h"
#include "host/node_client.h"

namespace sluice::host {

/// Followed by a process ID, it names a volume's user that is a command. Such a user ends with its process.
inline const std::string kProcessUser = "process:";

/// Keeps `volume` mounted until the result is destroyed. Errc::in_use: another machine has it.
Result<std::shared_ptr<void>> hold_volume(const LocalNode& volume);
/// Errc::in_use if `volume` has more users than this process's `own`.
Result<void> check_no_container(const LocalNode& volume, unsigned own);

enum class RunningContainers { allowed, refused };

/// If `node` names a volume that is not in use, holds it. Does nothing for any other node. Errc::in_use: a
/// container has the volume, on another machine or against `containers`.
Result<std::shared_ptr<void>> mount_idle_volume(const NodeArguments& node, RunningContainers containers);

}  // namespace sluice::host
