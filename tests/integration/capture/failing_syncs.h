// Intercepts fsync and fdatasync in the test process. SQLite runs in other processes and is not affected.
#pragma once

#include <functional>
#include <string_view>

namespace sluice::test {

/// Sets a hook that runs before each sync, on any thread. A nonzero errno fails the sync. nullptr removes it.
void before_sync(std::function<int(std::string_view path)> hook);

}  // namespace sluice::test
