#include "fuse/observer_switch.h"

#include <algorithm>
#include <chrono>

#include "base/log.h"

namespace sluice::fuse {
namespace {

constexpr auto kReport = std::chrono::seconds(5);

}  // namespace

//   request                              exchange()
//   reads the generation
//                                        generation + 1, waits until the old side is unused
//   users + 1, sees a new generation
//   users - 1, retries
ObserverSwitch::Use::Use(ObserverSwitch& owner) : owner_(&owner) {
  for (;;) {
    generation_ = owner.generation_.load();
    ++owner.sides_[generation_ % 2].users;
    if (owner.generation_.load() == generation_) break;
    owner.leave(generation_ % 2);
  }
  observer_ = owner.sides_[generation_ % 2].observer.load();
}

void ObserverSwitch::leave(unsigned side) {
  if (--sides_[side].users != 0 || generation_.load() % 2 == side) return;
  MutexLock lock(mutex_);
  unused_.notify_all();
}

bool ObserverSwitch::await_unused(unsigned side, MonotonicTime deadline) {
  MutexLock lock(mutex_);
  while (sides_[side].users != 0) {
    const MonotonicTime now = system_clock().now();
    if (now >= deadline) return false;
    if (!unused_.wait_until(mutex_, std::min(deadline, now + kReport)))
      LOG_WARN("the role change is waiting for {} file operations", sides_[side].users.load());
  }
  return true;
}

void ObserverSwitch::exchange(Observer& next) {
  const unsigned before = generation_.load() % 2;
  // Both waits terminate because a request waits only for the disk or for another request.
  await_unused(1 - before, MonotonicTime::max());
  sides_[1 - before].observer = &next;
  ++generation_;
  await_unused(before, MonotonicTime::max());
}

void ObserverSwitch::drain(MonotonicTime deadline) {
  const unsigned before = generation_.load() % 2;
  if (!await_unused(1 - before, deadline)) return;
  sides_[1 - before].observer = sides_[before].observer.load();
  ++generation_;
  await_unused(before, deadline);
}

}  // namespace sluice::fuse
