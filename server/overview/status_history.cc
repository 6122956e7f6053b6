#include "server/overview/status_history.h"

#include <algorithm>
#include <set>

namespace sluice::server {
namespace {

constexpr std::size_t kKeptSamples = 3'600'000 / kLagInterval_ms;
constexpr std::size_t kKeptChanges = 20;
constexpr std::size_t kKeptReplicas = 256;  ///< disconnected ones, in addition to those that are connected
constexpr int kMeasuredDatabases = 32;      ///< per replica, because each costs a read

std::int64_t lag_of(const replication::ReplicaStatus& replica, const storage::Store& store,
                    std::int64_t now_ms) {
  std::int64_t oldest_ms = now_ms;
  int measured = 0;
  for (const replication::ReplicaDatabaseStatus& theirs : replica.databases) {
    const auto database = store.find(theirs.name);
    if (database == nullptr || theirs.applied >= database->pos().txid) continue;
    const auto next = database->log().find(std::max(theirs.applied.next(), database->log().first_readable()));
    oldest_ms = std::min(oldest_ms, next.has_value() ? next->info.timestamp_ms : database->timestamp_ms());
    if (++measured == kMeasuredDatabases) break;
  }
  return now_ms - oldest_ms;
}

}  // namespace

std::vector<ReplicaLag> measure_lag(const std::vector<replication::ReplicaStatus>& replicas,
                                    const storage::Store& store, std::int64_t now_ms) {
  std::vector<ReplicaLag> lags;
  lags.reserve(replicas.size());
  for (const replication::ReplicaStatus& replica : replicas)
    lags.push_back(
        {replica.node_id, replica.hostname, replica.url, lag_of(replica, store, now_ms), replica.holder});
  return lags;
}

void StatusHistory::note_primary(const NodeStatus& summary, std::int64_t now_ms) {
  Primary current{summary.epoch, summary.node_id, summary.hostname};
  if (summary.role == storage::Role::replica) {
    if (!summary.subscriber || !summary.subscriber->connected || summary.subscriber->path.empty()) return;
    current = {summary.subscriber->epoch, summary.subscriber->path.front(), summary.primary_hostname};
  }
  if (primary_ && current.epoch > primary_->epoch && current.id != primary_->id) {
    changes_.push_front({now_ms, primary_->epoch.value(), to_hex(primary_->id.value()), primary_->hostname,
                         current.epoch.value(), to_hex(current.id.value()), current.hostname});
    if (changes_.size() > kKeptChanges) changes_.pop_back();
  }
  primary_ = std::move(current);
}

void StatusHistory::note_replicas(const NodeStatus& summary, const std::vector<ReplicaLag>& connected) {
  if (std::exchange(role_, summary.role) != summary.role) replicas_.clear();
  for (auto& [id, replica] : replicas_) {
    replica.node.state = NodeState::disconnected;
    replica.node.lag_ms.reset();
  }
  std::set<Address> new_addresses;
  for (const ReplicaLag& one : connected) {
    const Address address{one.holder, one.hostname, one.url};
    if (!replicas_.contains(one.id)) {
      if (replicas_.size() >= kKeptReplicas + connected.size()) continue;
      new_addresses.insert(address);
    }
    ClusterNode& node = replicas_[one.id].node;
    replicas_[one.id].address = address;
    // Views are also merged by URL, and only a member's URL can be believed.
    node = {to_hex(one.id.value()), one.hostname, one.holder.empty() ? one.url : "", NodeState::connected};
    node.upstream_id = to_hex(summary.node_id.value());
    node.lag_ms = one.lag_ms;
  }
  // A replica that returns with an empty disk has a new id.
  std::erase_if(replicas_, [&](const auto& entry) {
    return entry.second.node.state == NodeState::disconnected && new_addresses.contains(entry.second.address);
  });
}

void StatusHistory::sample_lag(const NodeStatus& summary) {
  const auto append = [](Samples& samples, std::optional<std::int64_t> lag_ms) {
    samples.push_back(lag_ms);
    if (samples.size() > kKeptSamples) samples.pop_front();
  };
  append(own_lag_, summary.subscriber ? summary.subscriber->lag_ms : std::nullopt);
  for (auto& [id, replica] : replicas_) append(replica.lag, replica.node.lag_ms);
  std::erase_if(replicas_, [](const auto& entry) {
    const Samples& lag = entry.second.lag;
    return lag.size() == kKeptSamples && std::ranges::none_of(lag, [](auto one) { return one.has_value(); });
  });
}

std::vector<ClusterNode> StatusHistory::replicas() const {
  std::vector<ClusterNode> nodes;
  for (const auto& [id, replica] : replicas_) {
    nodes.push_back(replica.node);
    nodes.back().lag_history.assign(replica.lag.begin(), replica.lag.end());
  }
  return nodes;
}

}  // namespace sluice::server
