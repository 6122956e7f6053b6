#pragma once

#include <cstdint>
#include <map>
#include <string>
#include <string_view>
#include <vector>

#include "base/mutex.h"

namespace sluice::storage {

/// The open files through which programs write without SQLite's journal and POSIX locks, such as cp and
/// rsync. A database may be incomplete until they are closed. Paths are relative to the mount. Thread-safe.
class ExternalWriters {
 public:
  /// Registers Op::handle, or updates its path.
  void add(std::uint64_t handle, std::string_view path) EXCLUDES(mutex_);
  /// Returns false if the handle was not registered.
  bool remove(std::uint64_t handle) EXCLUDES(mutex_);
  /// Drops the writers of a file that has been unlinked.
  void unlinked(std::string_view path) EXCLUDES(mutex_);
  /// Follows the rename of a file or a directory.
  void renamed(std::string_view from, std::string_view to) EXCLUDES(mutex_);

  std::vector<std::string> paths() const EXCLUDES(mutex_);
  bool has_file(std::string_view path) const EXCLUDES(mutex_);
  /// True if the database's file, WAL or journal has a writer.
  bool has_database(const std::string& name) const {
    return has_file(name) || has_file(name + "-wal") || has_file(name + "-journal");
  }

 private:
  mutable Mutex mutex_{"ExternalWriters"};
  std::map<std::uint64_t, std::string> paths_ GUARDED_BY(mutex_);
};

}  // namespace sluice::storage
