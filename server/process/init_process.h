#pragma once

#include <optional>

namespace sluice::server {

/// Process 1 of a container inherits every orphan and must reap it. If this is process 1, forks: the child
/// returns nullopt and goes on, while the parent forwards signals to it, reaps orphans, and returns the
/// child's exit code. Any other process returns nullopt at once. Call it before starting a thread.
std::optional<int> run_as_init();

}  // namespace sluice::server
