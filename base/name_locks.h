// Striped locks, keyed by name or number.
#pragma once

#include <cstdint>
#include <deque>
#include <functional>
#include <string_view>

#include "base/mutex.h"

namespace sluice {

/// Different keys can share a mutex, so holding two at once can deadlock.
class NameLocks {
 public:
  explicit NameLocks(const char* mutex_name) {
    while (mutexes_.size() < kCount) mutexes_.emplace_back(mutex_name);
  }
  Mutex& of(std::uint64_t number) { return mutexes_[number % kCount]; }
  Mutex& of(std::string_view name) { return of(std::hash<std::string_view>{}(name)); }

 private:
  static constexpr std::size_t kCount = 64;
  std::deque<Mutex> mutexes_;
};

}  // namespace sluice
