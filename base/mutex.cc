#include "base/mutex.h"

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <cstdlib>
#include <cstring>
#include <functional>
#include <utility>

#include "base/check.h"

namespace sluice {
namespace {

struct HeldMutexes {
  const char* name = nullptr;
  std::size_t count = 0;
};
/// It has no destructor, because a thread's other destructors may still take a mutex.
thread_local std::array<HeldMutexes, 24> held_mutexes;

/// The first `name` after the beginning of `list`, which has a space before and after each name; or nullptr.
const char* find_name(const char* list, const char* name) {
  const char* found = std::strstr(list + 1, name);
  while (found != nullptr && (found[-1] != ' ' || found[std::strlen(name)] != ' '))
    found = std::strstr(found + 1, name);
  return found;
}

/// A name that is listed twice can follow itself. Only tests have unnamed mutexes.
bool may_follow(const char* order, const char* held, const char* wanted) {
  const char* const rank = find_name(order, held);
  if (rank != nullptr && (find_name(rank, wanted) != nullptr || find_name(order, wanted) == nullptr))
    return true;
  return std::strcmp(held, "unnamed") == 0 || std::strcmp(wanted, "unnamed") == 0;
}

/// Remembers recent pairs, because searching the list would slow every test down.
bool is_allowed(const char* order, const char* held, const char* wanted) {
  thread_local std::array<std::pair<const char*, const char*>, 251> allowed;
  const std::size_t hash = std::hash<const char*>()(held) * 31 + std::hash<const char*>()(wanted);
  auto& known = allowed[hash % allowed.size()];
  if (known != std::pair(held, wanted) && !may_follow(order, held, wanted)) return false;
  known = {held, wanted};
  return true;
}

}  // namespace

const char* const LockRank::order_ = std::getenv("SLUICE_LOCK_ORDER");

void LockRank::add_to_thread(bool may_wait) const {
  for (const HeldMutexes& held : held_mutexes) {
    if (!may_wait || held.count == 0 || is_allowed(order_, held.name, name_)) continue;
    const std::string rule =
        fmt::format("docs/internals/locks.md lets a holder of {} lock {}", held.name, name_);
    check_failed(rule.c_str(), __FILE__, __LINE__);
  }
  auto place = std::ranges::find(held_mutexes, name_, &HeldMutexes::name);
  if (place == held_mutexes.end()) place = std::ranges::find(held_mutexes, 0u, &HeldMutexes::count);
  CHECK(place != held_mutexes.end());
  *place = {name_, place->count + 1};
}

void LockRank::remove_from_thread() const {
  const auto place = std::ranges::find(held_mutexes, name_, &HeldMutexes::name);
  CHECK(place != held_mutexes.end() && place->count != 0);  // only the thread that has a mutex may unlock it
  --place->count;
}

}  // namespace sluice
