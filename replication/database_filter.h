#pragma once

#include <string>
#include <vector>

namespace sluice::replication {

/// Selects the databases of a partial replica by fnmatch(3) patterns, in which '*' also matches '/'.
struct DatabaseFilter {
  static constexpr std::size_t kMaxPatterns = 256;

  std::vector<std::string> patterns;  ///< empty selects every database

  bool is_partial() const { return !patterns.empty(); }
  bool matches(const std::string& name) const;
  /// False if no selected database can be below `directory`, a path relative to the mount.
  bool may_match_below(const std::string& directory) const;
  /// True if each pattern of `other` is one of these, or is a plain name that matches.
  bool includes(const DatabaseFilter& other) const;
  /// The patterns, separated by commas.
  std::string to_string() const;
  bool operator==(const DatabaseFilter&) const = default;
};

}  // namespace sluice::replication
