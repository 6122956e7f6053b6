#include "base/parallel.h"

#include <algorithm>
#include <atomic>
#include <optional>
#include <system_error>
#include <thread>
#include <vector>

#include "base/check.h"
#include "base/mutex.h"

namespace sluice {
namespace {

constexpr std::size_t kThreads = 8;  ///< more threads gave no measurable gain
constexpr std::size_t kShare = 4;    ///< items needed to justify a thread
constexpr std::size_t kRequestThreads = 64;

Result<void> run_on_threads(std::size_t wanted, std::size_t count,
                            FunctionRef<Result<void>(std::size_t)> work) {
  std::atomic<std::size_t> next{0};
  std::atomic<bool> failed{false};
  Mutex mutex{"run_on_threads"};
  std::optional<Error> first;
  const auto run = [&] {
    while (!failed.load()) {
      const std::size_t i = next.fetch_add(1);
      if (i >= count) return;
      const Result<void> done = work(i);
      if (!done.has_error()) continue;
      MutexLock lock(mutex);
      if (!first) first = done.error();
      failed.store(true);
    }
  };
  std::vector<std::thread> threads;
  try {
    while (threads.size() + 1 < wanted) threads.emplace_back(run);
  } catch (const std::system_error&) {
    // Continue with the threads that did start.
  }
  run();
  for (std::thread& thread : threads) thread.join();
  return first ? Result<void>(*first) : Result<void>();
}

}  // namespace

Result<void> for_each_in_parallel(std::size_t count, FunctionRef<Result<void>(std::size_t)> work) {
  return run_on_threads(std::min(kThreads, count / kShare), count, work);
}

void run_in_parallel(std::size_t count, FunctionRef<void(std::size_t)> work) {
  const Result<void> done = for_each_in_parallel(count, [&](std::size_t i) {
    work(i);
    return Result<void>();
  });
  CHECK(done.has_value());
}

Result<void> for_each_request(std::size_t count, FunctionRef<Result<void>(std::size_t)> work) {
  return run_on_threads(std::min(kRequestThreads, count), count, work);
}

}  // namespace sluice
