// A database's name is its path in the mount. It may contain any byte except zero.
#pragma once

#include <string>
#include <string_view>

#include "base/os.h"

namespace sluice::storage {

/// In bytes. SQLite's own limit is 512 for the absolute path.
inline constexpr std::size_t kMaxDatabaseName = 1024;

/// Errc::invalid_argument unless `name` is a relative path of 1…1024 bytes without empty, "." or ".."
/// components.
Result<void> check_database_name(std::string_view name);
/// Errc::too_large if `name` exceeds kMaxDatabaseName, or if its last component leaves no room for "-wal",
/// which a replica needs.
Result<void> check_name_length(std::string_view name);
/// Turns a database name into a file name of at most 220 bytes. Percent-encodes '%' and '/'. A longer result
/// is abbreviated to its first 100 bytes, "%H" and the SHA-256 of the name.
std::string escape_name(std::string_view name);
/// Errc::invalid_argument for an abbreviation; see NameIndex.
Result<std::string> unescape_name(std::string_view escaped);

/// Reverses escape_name() by keeping each abbreviated name in a file. The files are never removed, because
/// lost+found outlives a database. Thread-safe for different names.
class NameIndex {
 public:
  NameIndex(FileSystem& fs, std::string directory) : fs_(fs), directory_(std::move(directory)) {}

  /// Durable on return. Does no I/O for a name that is not abbreviated.
  Result<void> record(std::string_view name) const;
  Result<std::string> find(const std::string& escaped) const;

 private:
  FileSystem& fs_;
  const std::string directory_;
};

}  // namespace sluice::storage
