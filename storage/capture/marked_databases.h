#pragma once

#include <optional>
#include <set>
#include <string>
#include <utility>

#include "base/mutex.h"

namespace sluice::storage {

/// The names of the databases that have changed since the last take(). With them, a caller that needs all
/// commits does not have to visit every database. Thread-safe.
class MarkedDatabases {
 public:
  void mark(const std::string& name) EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    names_.insert(name);
  }
  /// Returns the names and removes their marks.
  std::set<std::string> take() EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    return std::exchange(names_, {});
  }
  /// Returns the names and keeps their marks, or nullopt if there are more than a few.
  std::optional<std::set<std::string>> peek() EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    return names_.size() <= 8 ? std::optional(names_) : std::nullopt;
  }

 private:
  Mutex mutex_{"MarkedDatabases"};
  std::set<std::string> names_ GUARDED_BY(mutex_);
};

}  // namespace sluice::storage
