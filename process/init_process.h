#pragma once

#include "base/function_ref.h"

namespace sluice {

/// Process 1 of a container inherits every orphan and must reap it. If this is process 1, forks: the child
/// returns and goes on, while the parent forwards signals to it, reaps orphans, and exits with the
/// child's exit code. Any other process returns at once. Call it before starting a thread.
///
/// When process 1 ends, the kernel kills all other processes of the container. `last_step` runs just before
/// that in a further child, even if process 1 gets SIGKILL, provided that the system allows ptrace(2).
void run_as_init(FunctionRef<void()> last_step);

}  // namespace sluice
