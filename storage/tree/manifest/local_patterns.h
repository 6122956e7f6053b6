#pragma once

#include <string>
#include <vector>

namespace sluice::storage {

/// The patterns of `--local`, in the syntax of fnmatch(3). As in a .gitignore file, a pattern without a slash
/// matches a name at any depth, and any other one matches a path from the mount's root.
struct LocalPatterns {
  std::vector<std::string> patterns;

  /// True if a pattern matches `path`, a directory above it, or the database of which it is a side file.
  bool matches(const std::string& path) const;
  bool operator==(const LocalPatterns&) const = default;
};

/// The X of X-wal, X-shm, X-journal and of a super-journal X-mj…; otherwise the empty string.
std::string side_file_base(const std::string& path);

}  // namespace sluice::storage
