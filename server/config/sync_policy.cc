#include "server/config/sync_policy.h"

#include <fnmatch.h>

#include <algorithm>

#include "base/bytes.h"

namespace sluice::server {
namespace {

constexpr unsigned kMaxMembers = 100;

}  // namespace

std::optional<SyncMode> parse_sync_mode(std::string_view text) {
  if (text == "async") return SyncMode{};
  if (text == "quorum") return SyncMode{true, 0};
  const unsigned members = parse_integer<unsigned>(text).value_or(0U);
  if (members == 0 || members > kMaxMembers) return std::nullopt;
  return SyncMode{false, members};
}

std::optional<std::vector<SyncPolicy::Rule>> parse_sync_rules(std::string_view text) {
  std::vector<SyncPolicy::Rule> rules;
  while (!text.empty()) {
    const std::size_t comma = std::min(text.find(','), text.size());
    const std::string_view rule = text.substr(0, comma);
    text.remove_prefix(std::min(comma + 1, text.size()));
    const std::size_t equals = rule.rfind('=');
    if (equals == std::string_view::npos || equals == 0) return std::nullopt;
    const auto mode = parse_sync_mode(rule.substr(equals + 1));
    if (!mode) return std::nullopt;
    rules.push_back({std::string(rule.substr(0, equals)), *mode});
  }
  return rules;
}

std::string to_string(const SyncMode& mode) {
  if (mode.majority) return "quorum";
  return mode.members == 1 ? "async" : std::to_string(mode.members);
}

unsigned SyncPolicy::needed(std::string_view database) const {
  const std::string name(database);
  const auto rule = std::find_if(databases.begin(), databases.end(), [&name](const Rule& r) {
    return ::fnmatch(r.pattern.c_str(), name.c_str(), 0) == 0;
  });
  const SyncMode& chosen = rule == databases.end() ? mode : rule->mode;
  return chosen.majority ? members / 2 + 1 : chosen.members;
}

bool SyncPolicy::waits() const {
  const auto more_than_one = [](const SyncMode& m) { return m.majority || m.members > 1; };
  return more_than_one(mode) || std::any_of(databases.begin(), databases.end(),
                                            [&](const Rule& r) { return more_than_one(r.mode); });
}

std::optional<std::string> SyncPolicy::validate() const {
  std::vector<SyncMode> modes{mode};
  for (const Rule& rule : databases) modes.push_back(rule.mode);
  for (const SyncMode& m : modes) {
    if (m.majority && members == 0) return "quorum requires the number of data nodes; set sync-members";
    if (members != 0 && m.members > members) {
      return std::to_string(m.members) + " members are required, but there are only " +
             std::to_string(members) + " (sync-members)";
    }
  }
  if (timeout_ms <= 0) return "sync-timeout must be positive";
  return std::nullopt;
}

}  // namespace sluice::server
