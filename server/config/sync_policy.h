// Which commits wait for other nodes: the settings `sync…` (docs/decisions/0010-quorum-commits.md).
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

namespace sluice::server {

/// How many members hold a commit on disk before it counts, the primary among them.
struct SyncMode {
  bool majority = false;  ///< of all members
  unsigned members = 1;   ///< if not: 1 is `async`
};

struct SyncPolicy {
  SyncMode mode;
  struct Rule {
    std::string pattern;  ///< as a shell's; `*` also stands for `/`
    SyncMode mode;
  };
  std::vector<Rule> databases;  ///< the first that fits
  unsigned members = 0;         ///< nodes that hold data; 0: not said
  std::int64_t timeout_ms = 5000;

  unsigned needed(std::string_view database) const;
  /// Does any commit wait?
  bool waits() const;
  /// What contradicts; nothing if all is well.
  std::optional<std::string> mistake() const;
};

/// "async", "quorum" or a number.
std::optional<SyncMode> parse_sync_mode(std::string_view text);
/// "PATTERN=MODE[,PATTERN=MODE…]".
std::optional<std::vector<SyncPolicy::Rule>> parse_sync_rules(std::string_view text);
std::string to_string(const SyncMode& mode);

}  // namespace sluice::server
