// Identifies containers by their first process. The plugin must be in the machine's PID namespace.
// The functions are thread-safe. They read /proc, which a hostile process may delay, so hold no lock.
#pragma once

#include <sys/types.h>

#include <string>

#include "base/errors.h"

namespace sluice::csi {

/// Returns a name, without spaces, for the oldest ancestor of `process` in its PID namespace. The name stays
/// valid across a restart of the plugin. Errc::not_found: one of these processes is exiting.
Result<std::string> container_of(pid_t process);

/// True if that ancestor has exited, is exiting or has been killed. False if that is unknown.
bool has_ended(const std::string& container);

}  // namespace sluice::csi
