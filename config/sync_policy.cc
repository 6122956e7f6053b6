#include "config/sync_policy.h"

#include <fnmatch.h>

#include <algorithm>

#include "base/bytes.h"

namespace sluice {
namespace {

constexpr unsigned kMaxMembers = 100;

}  // namespace

std::optional<SyncMode> parse_sync_mode(std::string_view text) {
  if (text == "async") return SyncMode{};
  if (text == "quorum") return SyncMode{.majority = true};
  if (text == "backup") return SyncMode{.copies = 2, .backup = true};
  const unsigned members = parse_integer<unsigned>(text).value_or(0U);
  if (members == 0 || members > kMaxMembers) return std::nullopt;
  return SyncMode{members};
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
  if (mode.backup) return "backup";
  if (mode.majority) return "quorum";
  return mode.copies == 1 ? "async" : std::to_string(mode.copies);
}

SyncMode SyncPolicy::needed(std::string_view database) const {
  const std::string name(database);
  const auto rule = std::find_if(databases.begin(), databases.end(), [&name](const Rule& r) {
    return ::fnmatch(r.pattern.c_str(), name.c_str(), 0) == 0;
  });
  return rule == databases.end() ? mode : rule->mode;
}

cluster::QuorumRules SyncPolicy::rules() const {
  cluster::QuorumRules rules;
  const auto add = [&rules](const SyncMode& one) {
    rules.has_async |= !one.waits();
    rules.majority |= one.majority;
    rules.backup |= one.backup;
    if (one.copies > 1 && !one.backup && (rules.copies == 1 || one.copies < rules.copies))
      rules.copies = one.copies;
  };
  add(mode);
  for (const Rule& rule : databases) add(rule.mode);
  return rules;
}

SyncMode SyncPolicy::strictest() const {
  SyncMode all = mode;
  for (const Rule& rule : databases) all = all | rule.mode;
  return all;
}

std::optional<std::string> SyncPolicy::validate(bool elects) const {
  if (rules().majority && !elects)
    return "quorum needs a lease store, which lists the members; with a static primary, give a number such "
           "as 2";
  const auto needs_nodes = [](const SyncMode& one) { return one.waits() && !one.backup; };
  if (strictest().backup && (needs_nodes(mode) || std::ranges::any_of(databases, needs_nodes, &Rule::mode)))
    return "backup cannot be combined with a number of nodes; use one of them, and async for the other "
           "databases";
  if (timeout_ms <= 0) return "sync-timeout must be positive";
  return std::nullopt;
}

}  // namespace sluice
