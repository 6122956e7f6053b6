#include "server/overview/merge_views.h"

#include <fmt/format.h>

#include <algorithm>
#include <map>

#include "base/command_text.h"

namespace sluice::server {
namespace {

constexpr std::int64_t kLongLag_ms = 10'000;

bool is_same_node(const ClusterNode& a, const ClusterNode& b) {
  return a.id.empty() || b.id.empty() ? a.url == b.url : a.id == b.id;
}

/// Keeps the better description of a node that is listed already.
void add_node(std::vector<ClusterNode>& nodes, ClusterNode node) {
  const auto known =
      std::ranges::find_if(nodes, [&](const ClusterNode& one) { return is_same_node(one, node); });
  if (known == nodes.end()) return nodes.push_back(std::move(node));
  if (node.state < known->state) std::swap(node, *known);
  known->is_member = known->is_member || node.is_member;
  if (known->id.empty()) known->id = node.id;
  if (known->url.empty()) known->url = node.url;
}

void add_primary_change(std::vector<PrimaryChange>& changes, const PrimaryChange& change) {
  const auto known = std::ranges::find(changes, change.to_epoch, &PrimaryChange::to_epoch);
  if (known == changes.end()) return changes.push_back(change);
  // A node that was disconnected has missed epochs, and has noticed the change late.
  const std::int64_t time_ms = std::min(known->time_ms, change.time_ms);
  if (change.from_epoch > known->from_epoch) *known = change;
  known->time_ms = time_ms;
}

void add_peer_view(ClusterStatus& all, const std::string& url, ClusterStatus peer) {
  ClusterNode& author = peer.nodes.front();
  const auto is_reported = [&](const ClusterNode& one) {
    return one.id == author.id && is_own_report(one.state);
  };
  if (std::ranges::any_of(all.nodes, is_reported)) return;  // one node has two URLs
  author.url = url;
  if (author.is_primary && !all.nodes.front().is_primary) {
    all.database_count = peer.database_count;
    all.database_bytes = peer.database_bytes;
    all.file_count = peer.file_count;
    all.databases = std::move(peer.databases);
    all.backups = std::move(peer.backups);
  }
  for (ClusterNode& node : peer.nodes) add_node(all.nodes, std::move(node));
  for (const PrimaryChange& change : peer.primary_changes) add_primary_change(all.primary_changes, change);
  std::ranges::move(peer.problems, std::back_inserter(all.problems));
  std::ranges::move(peer.diverged, std::back_inserter(all.diverged));
}

void add_silent_peer(ClusterStatus& all, const std::string& url, const Error& error) {
  const bool has_primary_report = std::ranges::any_of(
      all.nodes, [](const ClusterNode& node) { return node.is_primary && is_own_report(node.state); });
  for (ClusterNode& node : all.nodes) {
    if (node.url != url || is_own_report(node.state)) continue;
    // This node's credential may lack the right to ask. That is no problem, unless the primary misses the
    // member too.
    const bool is_missed = has_primary_report && node.is_member && node.state != NodeState::connected;
    if (error.code == Errc::unsupported && !is_missed) continue;
    Problem problem{ProblemKind::no_status,
                    Severity::warning,
                    "the node gives no report: " + error.message,
                    "check that it is not frozen, and check its advertised URL and its credentials",
                    node.id,
                    node.name};
    if (error.code == Errc::unavailable && node.state != NodeState::connected) {
      node.state = NodeState::unreachable;
      problem.severity = Severity::error;
      problem.message = "the node is unreachable: " + error.message;
      problem.remedy = "start it, or check the network";
      if (node.is_member)
        problem.remedy +=
            "; if it is gone for good, run " + cited_command("sluice cluster forget {}", node.id);
    }
    all.problems.push_back(std::move(problem));
  }
}

void add_cluster_problems(ClusterStatus& all) {
  const auto leads = [](const ClusterNode& node) { return node.is_primary || node.is_follower; };
  if (std::ranges::none_of(all.nodes, leads))
    all.problems.insert(all.problems.begin(),
                        {ProblemKind::no_primary, Severity::error, "no primary is known to be running",
                         "see the problems below; with a lease store, an election takes about one TTL"});
  const bool is_lone_primary = all.nodes.size() == 1 && all.nodes.front().is_primary;
  const bool awaits_backup = std::ranges::contains(all.problems, ProblemKind::restoring, &Problem::kind);
  if (is_lone_primary && all.backups.empty() && !awaits_backup)
    all.problems.push_back({ProblemKind::no_copy, Severity::warning,
                            "only this node has the data: it has no backup, and no replica is connected",
                            "start it with --backup URL, or start a replica"});
  const bool expects_one_instance = std::ranges::count(all.nodes, "primary", &ClusterNode::run_on) != 0;
  for (const ClusterNode& node : all.nodes) {
    if (expects_one_instance && node.run_on == "all")
      all.problems.push_back({ProblemKind::configuration, Severity::error,
                              "the node has `run-on: all` while others have `primary`, so several copies "
                              "of the application can run",
                              "give all nodes the same setting, and restart those that you change", node.id});
    if (node.state == NodeState::disconnected && !node.upstream_id.empty())
      all.problems.push_back({ProblemKind::replication, Severity::warning, "the replica has disconnected",
                              "run `sluice status` there; if it was removed, this warning ends after an hour",
                              node.id});
    else if (node.lag_ms > kLongLag_ms && node.state != NodeState::not_ready)
      all.problems.push_back({ProblemKind::replication, Severity::warning,
                              fmt::format("the replica is {} s behind", *node.lag_ms / 1000),
                              "check its disk, its network and its log", node.id});
  }
}

void count_lost_change_sets(const ClusterStatus& all, PrimaryChange& change) {
  // The former primary and its replicas may have saved the same change sets.
  std::map<std::string, std::uint64_t> by_node;
  for (const DivergedCount& one : all.diverged)
    if (one.epoch >= change.from_epoch && one.epoch < change.to_epoch)
      by_node[one.node_id] += one.change_sets;
  for (const auto& [id, count] : by_node)
    change.lost_change_sets = std::max(change.lost_change_sets.value_or(0), count);
  const auto former = std::ranges::find(all.nodes, change.from_id, &ClusterNode::id);
  if (by_node.empty() && former != all.nodes.end() && former->epoch >= change.to_epoch)
    change.lost_change_sets = 0;
}

void assign_names(ClusterStatus& all) {
  std::map<std::string, int> uses;
  for (const ClusterNode& node : all.nodes) ++uses[node.name];
  std::map<std::string, std::string> names;
  for (ClusterNode& node : all.nodes) {
    if (node.id.empty()) continue;
    if (uses[node.name] > 1) node.name += "/" + node.id.substr(0, 4);
    names[node.id] = node.name;
  }
  const auto rename = [&](const std::string& id, std::string& name) {
    if (names.contains(id)) name = names[id];
  };
  for (Problem& problem : all.problems) rename(problem.node_id, problem.node);
  for (PrimaryChange& change : all.primary_changes) {
    rename(change.from_id, change.from);
    rename(change.to_id, change.to);
  }
}

}  // namespace

ClusterStatus merge_views(ClusterStatus own, const std::vector<PeerView>& peers) {
  ClusterStatus all = std::move(own);
  for (ClusterNode& node : std::exchange(all.nodes, {})) add_node(all.nodes, std::move(node));
  for (const PeerView& peer : peers)
    if (peer.view.has_value()) add_peer_view(all, peer.url, *peer.view);
  for (const PeerView& peer : peers)
    if (peer.view.has_error()) add_silent_peer(all, peer.url, peer.view.error());
  add_cluster_problems(all);
  for (PrimaryChange& change : all.primary_changes) count_lost_change_sets(all, change);
  assign_names(all);
  std::ranges::stable_sort(all.problems, {}, &Problem::severity);
  std::ranges::sort(all.primary_changes, std::greater(), &PrimaryChange::to_epoch);
  return all;
}

}  // namespace sluice::server
