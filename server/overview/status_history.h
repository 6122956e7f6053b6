#pragma once

#include <array>
#include <deque>
#include <map>
#include <vector>

#include "api/cluster_status.h"
#include "server/status/status.h"

namespace sluice::server {

/// A connected replica, as its upstream node sees it.
struct ReplicaLag {
  NodeId id;
  std::string hostname;
  std::string url;
  std::int64_t lag_ms = 0;
  std::string holder{};  ///< see replication::ReplicaStatus
};

/// The lag of each replica: the age of the oldest change set in `store` that it has not applied. Reads logs.
std::vector<ReplicaLag> measure_lag(const std::vector<replication::ReplicaStatus>& replicas,
                                    const storage::Store& store, std::int64_t now_ms);

/// The last hour of lag, and the last changes of primary, as one node has seen them. It is kept only in
/// memory. Not thread-safe.
class StatusHistory {
 public:
  /// Records a change of primary. `summary` needs no per-database data.
  void note_primary(const NodeStatus& summary, std::int64_t now_ms);
  /// Records the replicas that are connected now, and their current lag.
  void note_replicas(const NodeStatus& summary, const std::vector<ReplicaLag>& connected);
  /// Appends the current lags to their histories. Call it every kLagInterval_ms, after note_replicas().
  void sample_lag(const NodeStatus& summary);

  LagHistory own_lag() const { return {own_lag_.begin(), own_lag_.end()}; }
  /// The replicas that were connected to this node in the last hour, unless its role has changed since.
  std::vector<ClusterNode> replicas() const;
  /// Newest first.
  std::vector<PrimaryChange> primary_changes() const { return {changes_.begin(), changes_.end()}; }

 private:
  using Samples = std::deque<std::optional<std::int64_t>>;
  using Address = std::array<std::string, 3>;  ///< credential, host name and URL
  struct Replica {
    ClusterNode node;
    Samples lag{};
    Address address{};
  };
  struct Primary {
    Epoch epoch;
    NodeId id;
    std::string hostname;
  };

  storage::Role role_ = storage::Role::primary;
  Samples own_lag_;
  std::map<NodeId, Replica> replicas_;
  std::optional<Primary> primary_;
  std::deque<PrimaryChange> changes_;
};

}  // namespace sluice::server
