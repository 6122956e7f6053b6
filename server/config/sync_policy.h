// The `sync*` settings, which decide whether commits wait for other nodes (decision 0010).
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

namespace sluice::server {

/// The number of members, including the primary, that must have a commit on disk before it succeeds.
struct SyncMode {
  bool majority = false;  ///< require a majority of all members
  unsigned members = 1;   ///< used unless `majority`; 1 means `async`
};

struct SyncPolicy {
  SyncMode mode;
  struct Rule {
    std::string pattern;  ///< shell glob; `*` also matches `/`
    SyncMode mode;
  };
  std::vector<Rule> databases;  ///< the first match applies
  unsigned members = 0;         ///< number of data nodes; 0: not configured
  std::int64_t timeout_ms = 5000;

  unsigned needed(std::string_view database) const;
  /// True if commits to any database wait for other nodes.
  bool waits() const;
  /// Returns an error message if the settings are inconsistent.
  std::optional<std::string> validate() const;
};

/// "async", "quorum" or a number.
std::optional<SyncMode> parse_sync_mode(std::string_view text);
/// "PATTERN=MODE[,PATTERN=MODE…]".
std::optional<std::vector<SyncPolicy::Rule>> parse_sync_rules(std::string_view text);
std::string to_string(const SyncMode& mode);

}  // namespace sluice::server
