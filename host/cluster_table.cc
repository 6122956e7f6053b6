#include "host/cluster_table.h"

#include <fmt/format.h>

#include <algorithm>

#include "base/clock.h"
#include "base/utf8.h"
#include "process/table.h"

namespace sluice::host {
namespace {

constexpr std::size_t kShownChanges = 3;

std::string cell(const std::string& text) {
  return text.empty() ? "-" : printable(text);
}

std::string node_lines(std::vector<ClusterNode> nodes) {
  const std::string own_id = nodes.front().id;
  std::ranges::sort(nodes, {},
                    [](const ClusterNode& node) { return std::pair(!node.is_primary, node.name); });
  Table table({"NODE", "ROLE", "STATE", "LAG", "APPLICATION", "DISK FREE", "VERSION", "URL"});
  for (const ClusterNode& node : nodes) {
    const bool is_known = is_own_report(node.state) || node.state == NodeState::connected;
    table.row({cell(node.name) + (node.id == own_id ? " (this)" : ""),
               node.is_primary    ? "primary"
               : node.is_follower ? "follower"
               : is_known         ? "replica"
                                  : "-",
               to_string(node.state), node.lag_ms ? fmt::format("{} ms", *node.lag_ms) : "-",
               cell(node.application),
               node.free_bytes ? human_bytes(static_cast<double>(*node.free_bytes)) : "-", cell(node.version),
               cell(node.url)});
  }
  return table.render();
}

std::string backup_lines(const ClusterStatus& status) {
  if (status.backups.empty()) return {};
  const auto time = [](std::int64_t ms) { return ms == 0 ? "not yet" : format_utc(ms); };
  Table table({"BACKUP", "STATE", "LAG", "RESTORABLE FROM", "VERIFIED"});
  for (const BackupSummary& backup : status.backups)
    table.row({cell(backup.url), backup.is_failing ? "failing" : "ok", fmt::format("{} ms", backup.lag_ms),
               time(backup.restorable_from_ms), time(backup.verified_ms)});
  std::string lines = "\n" + table.render();
  const BackupSummary& first = status.backups.front();
  if (first.bytes_left != 0)
    lines += fmt::format(
        "Uploading files: {} left{}\n", human_bytes(static_cast<double>(first.bytes_left)),
        first.time_left_ms != 0 ? fmt::format(", about {} min", first.time_left_ms / 60'000 + 1) : "");
  if (!first.kept_points.empty())
    lines += fmt::format("{} earlier point(s) are kept, back to {}; see `sluice backup list`\n",
                         first.kept_points.size(), format_utc(first.kept_points.front().time_ms));
  return lines + point_lines("NAMED POINT", first.named_points) + point_lines("UPDATE", first.updates);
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

std::string point_lines(const char* title, const std::vector<backup::NamedPoint>& points) {
  Table table({title, "TIME"});
  for (const backup::NamedPoint& point : points)
    table.row({point.name.empty() ? format_utc(point.time_ms).substr(0, 10) : printable(point.name),
               format_utc(point.time_ms) + (point.is_lost ? "  LOST" : "")});
  return points.empty() ? "" : "\n" + table.render();
}

std::string data_summary(const ClusterStatus& status) {
  return fmt::format("{} database(s) of {}, and {} file(s)", status.database_count,
                     human_bytes(static_cast<double>(status.database_bytes)), status.file_count);
}

std::string cluster_table(const ClusterStatus& status) {
  return "Data: " + data_summary(status) + "\n\n" + node_lines(status.nodes) + backup_lines(status) +
         change_lines(status.primary_changes);
}

}  // namespace sluice::host
