#pragma once

#include <set>
#include <string>
#include <vector>

#include "base/mutex.h"

namespace sluice::storage {

class Store;

/// I14: ordinary files that may be encrypted databases. Until SQLite opens such a file, the node cannot
/// distinguish it from random data, so the status lists it and it stays local. Names are relative to the
/// mount. Thread-safe. Reads the backing files, and skips those that it cannot read.
class SuspectedDatabases {
 public:
  static constexpr std::size_t kMaxListed = 20;

  explicit SuspectedDatabases(Store& store) : store_(store) {}

  /// Call after an ordinary file was found, written or renamed.
  void examine(const std::string& name) EXCLUDES(mutex_);
  void directory_renamed(const std::string& from, const std::string& to) EXCLUDES(mutex_);
  /// Returns up to kMaxListed files, sorted. Omits files that have since become databases or disappeared.
  std::vector<std::string> list() const EXCLUDES(mutex_);

 private:
  bool is_suspect(const std::string& name) const;

  Store& store_;
  mutable Mutex mutex_;  ///< taken before the store's locks
  std::set<std::string> names_ GUARDED_BY(mutex_);
  std::size_t additions_ GUARDED_BY(mutex_) = 0;
};

}  // namespace sluice::storage
