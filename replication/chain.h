// Cascading replication: the upstream state that a replica passes on to its own replicas.
#pragma once

#include <algorithm>
#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "storage/types/ids.h"

namespace sluice::replication {

/// Nodes from the primary (first) to one of its replicas.
using NodePath = std::vector<NodeId>;
inline constexpr std::size_t kMaxPath = 64;

inline bool leads_through(const NodePath& path, NodeId node) {
  return std::find(path.begin(), path.end(), node) != path.end();
}

/// Databases that the primary has but cannot serve now. Replicas keep their copies. A list of kMaxUnserved
/// names may be truncated and means all databases.
using Unserved = std::vector<std::string>;
inline constexpr std::size_t kMaxUnserved = 512;

inline bool is_unserved(const Unserved& unserved, const std::string& name) {
  return unserved.size() >= kMaxUnserved ||
         std::find(unserved.begin(), unserved.end(), name) != unserved.end();
}

/// Where a replica can reach a cluster. Without elections, it has no members.
struct ClusterUrls {
  std::vector<std::string> members{};
  std::string primary{};  ///< empty if it is unknown
  bool operator==(const ClusterUrls&) const = default;
};
inline constexpr std::size_t kMaxMemberUrls = 64;

/// The primary and epoch that a stream's content originates from.
struct StreamOrigin {
  Epoch primary_epoch;
  NodeId primary;
};

/// A replica's view of its upstream nodes.
struct Upstream {
  std::string primary_hostname;        ///< empty if not yet known
  Epoch epoch;                         ///< the primary's
  NodePath path;                       ///< from the primary to the upstream node; empty if disconnected
  std::optional<std::int64_t> lag_ms;  ///< nullopt until this node first catches up and can serve replicas
  Unserved unserved{};
  bool synced = false;  ///< this node has caught up on its current connection
};

}  // namespace sluice::replication
