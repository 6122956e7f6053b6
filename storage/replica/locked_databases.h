// The databases whose write locks the replica holds. Clients may open only these for writing.
#pragma once

#include <set>
#include <string>
#include <string_view>

#include "base/mutex.h"

namespace sluice::storage {

/// Thread-safe.
class LockedDatabases {
 public:
  void add(const std::string& name) EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    names_.insert(name);
  }
  void remove(const std::string& name) EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    names_.erase(name);
  }
  bool contains(std::string_view name) const EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    return names_.find(name) != names_.end();
  }

 private:
  mutable Mutex mutex_{"LockedDatabases"};
  std::set<std::string, std::less<>> names_ GUARDED_BY(mutex_);
};

}  // namespace sluice::storage
