// Runs disk-bound work on many files in parallel.
#pragma once

#include <cstddef>

#include "base/errors.h"
#include "base/function_ref.h"

namespace sluice {

/// Calls work(0) to work(count - 1) in any order, on this thread and on temporary threads, and waits for
/// them. After an error no further call starts, and the first error is returned. `work` must be thread-safe.
/// Concurrent syncs cost little more than one.
Result<void> for_each_in_parallel(std::size_t count, FunctionRef<Result<void>(std::size_t)> work);
/// The same for work that cannot fail.
void run_in_parallel(std::size_t count, FunctionRef<void(std::size_t)> work);
/// Like for_each_in_parallel() with up to 64 threads, for work that mostly waits for the network.
Result<void> for_each_request(std::size_t count, FunctionRef<Result<void>(std::size_t)> work);

}  // namespace sluice
