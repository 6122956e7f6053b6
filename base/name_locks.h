// Striped locks, keyed by name.
#pragma once

#include <array>
#include <functional>
#include <string_view>

#include "base/mutex.h"

namespace sluice {

/// Different names can share a mutex, so holding two at once can deadlock.
class NameLocks {
 public:
  Mutex& of(std::string_view name) { return mutexes_[std::hash<std::string_view>{}(name) % mutexes_.size()]; }

 private:
  std::array<Mutex, 64> mutexes_;
};

}  // namespace sluice
