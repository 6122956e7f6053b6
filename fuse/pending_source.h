#pragma once

#include <cstdint>
#include <optional>
#include <string>

#include "base/errors.h"

namespace sluice::fuse {

/// Provides the databases that a recovery has yet to download (decision 0035). Each has a socket in the
/// backing tree, which keeps its name, owner and mode. Paths are relative to the mount. Thread-safe.
class PendingSource {
 public:
  struct Database {
    std::uint32_t number = 0;  ///< below 2^30, and the same after a hot restart
    std::string path;
    std::uint64_t size = 0;
    std::int64_t modified_ms = 0;
    std::uint64_t inode = 0;  ///< of the file that will get the name
  };

  virtual ~PendingSource() = default;
  /// True if no database is pending. Takes no lock.
  virtual bool is_complete() const = 0;
  /// These two return nullopt unless that database is pending. They do not wait for the store.
  virtual std::optional<Database> find(const std::string& path) = 0;
  virtual std::optional<Database> find(std::uint32_t number) = 0;
  /// True if `path`, or a database below it, is pending.
  virtual bool covers(const std::string& path) const = 0;
  /// Downloads those databases before the others, and waits as long as their downloads make progress.
  virtual Result<void> fetch(const std::string& path) = 0;
};

}  // namespace sluice::fuse
