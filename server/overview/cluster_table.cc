#include "server/overview/cluster_table.h"

#include <fmt/format.h>

#include <algorithm>

#include "base/clock.h"
#include "base/utf8.h"
#include "server/status/table.h"

namespace sluice::server {
namespace {

constexpr std::size_t kShownChanges = 3;

std::string cell(const std::string& text) {
  return text.empty() ? "-" : printable(text);
}

std::string problem_lines(const std::vector<Problem>& problems) {
  if (problems.empty()) return "No problems.\n";
  std::string lines;
  for (const Problem& problem : problems) {
    lines +=
        fmt::format("{:<8} {}{}\n", problem.severity == Severity::error ? "ERROR" : "WARNING",
                    problem.node.empty() ? "" : printable(problem.node) + ": ", printable(problem.message));
    if (!problem.remedy.empty()) lines += fmt::format("{:<8} -> {}\n", "", printable(problem.remedy));
  }
  return lines;
}

std::string node_lines(std::vector<ClusterNode> nodes) {
  const std::string own_id = nodes.front().id;
  std::ranges::sort(nodes, {},
                    [](const ClusterNode& node) { return std::pair(!node.is_primary, node.name); });
  Table table({"NODE", "ROLE", "STATE", "LAG", "VERSION", "URL"});
  for (const ClusterNode& node : nodes) {
    const bool is_known = is_own_report(node.state) || node.state == NodeState::connected;
    table.row({cell(node.name) + (node.id == own_id ? " (this)" : ""),
               node.is_primary    ? "primary"
               : node.is_follower ? "follower"
               : is_known         ? "replica"
                                  : "-",
               to_string(node.state), node.lag_ms ? fmt::format("{} ms", *node.lag_ms) : "-",
               cell(node.version), cell(node.url)});
  }
  return table.render();
}

std::string backup_lines(const std::vector<BackupSummary>& backups) {
  Table table({"BACKUP", "STATE", "LAG", "VERIFIED"});
  for (const BackupSummary& backup : backups)
    table.row({cell(backup.url), backup.is_failing ? "failing" : "ok", fmt::format("{} ms", backup.lag_ms),
               backup.verified_ms == 0 ? "not yet" : format_utc(backup.verified_ms)});
  return backups.empty() ? "" : "\n" + table.render();
}

std::string change_lines(std::vector<PrimaryChange> changes) {
  changes.resize(std::min(changes.size(), kShownChanges));
  Table table({"PRIMARY CHANGED", "FROM", "TO", "LOST CHANGE SETS"});
  for (const PrimaryChange& change : changes)
    table.row({format_utc(change.time_ms), cell(change.from), cell(change.to),
               change.lost_change_sets ? std::to_string(*change.lost_change_sets)
                                       : "unknown until " + cell(change.from) + " rejoins"});
  return changes.empty() ? "" : "\n" + table.render();
}

}  // namespace

std::string cluster_table(const ClusterStatus& status) {
  return problem_lines(status.problems) + "\n" + node_lines(status.nodes) + backup_lines(status.backups) +
         change_lines(status.primary_changes);
}

}  // namespace sluice::server
