#include "base/mutex.h"

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <cstdlib>

#include "base/check.h"

namespace sluice {
namespace {

/// The names of the mutexes that this thread holds. They need no destructor, because a thread's other
/// destructors may still take a mutex.
thread_local std::array<const char*, 64> held_mutexes;
thread_local std::size_t held_mutex_count = 0;

/// True if `order`, which has a space before and after each name, allows the holder of `held` to wait for
/// `wanted`. A name that is listed twice can follow itself.
bool may_follow(std::string_view order, const char* held, const char* wanted) {
  return order.find(fmt::format(" {} ", held)) < order.rfind(fmt::format(" {} ", wanted));
}

}  // namespace

const char* const LockRank::order_ = std::getenv("SLUICE_LOCK_ORDER");

void LockRank::add_to_thread(bool may_wait) const {
  for (std::size_t i = 0; may_wait && i < held_mutex_count; ++i) {
    if (may_follow(order_, held_mutexes[i], name_)) continue;
    const std::string rule =
        fmt::format("docs/internals/locks.md lets a holder of {} lock {}", held_mutexes[i], name_);
    check_failed(rule.c_str(), __FILE__, __LINE__);
  }
  CHECK(held_mutex_count < held_mutexes.size());
  held_mutexes[held_mutex_count++] = name_;
}

void LockRank::remove_from_thread() const {
  const auto end = held_mutexes.begin() + held_mutex_count;
  const auto found = std::find(held_mutexes.begin(), end, name_);
  CHECK(found != end);  // only the thread that has locked a mutex may unlock it
  *found = held_mutexes[--held_mutex_count];
}

}  // namespace sluice
