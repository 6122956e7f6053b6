// Requests between nodes at the start of an epoch (decision 0009, steps 2 and 4), for cluster::NodeRole.
#pragma once

#include <map>
#include <string>
#include <vector>

#include "base/thread_pool.h"
#include "cluster/election/node_role.h"
#include "net/credentials.h"
#include "replication/output_gate.h"
#include "replication/sender/publisher.h"
#include "storage/replica/replica.h"

namespace sluice::server {

/// Returns the highest epoch that this node has promised, adopted or seen in a change set.
Epoch newest_epoch(const storage::Store& store);

/// Durably promises `epoch` and returns this node's positions, which cover every change set that it may still
/// acknowledge. A primary must first stop its writers and capture their commits, and passes nullptr for
/// `replica`. Returns Errc::stale_epoch if a later epoch was promised.
Result<cluster::Promise> promise_locally(storage::Store& store, storage::Replica* replica, Epoch epoch);

/// The answer of a node with a static lease: its positions, without a promise.
cluster::Promise report_static_node(storage::Store& store, storage::Role role);

/// Encodes the response of POST /v1/promise?epoch=N.
std::string promise_json(const cluster::Promise& promise);
/// Decodes that response. Returns Errc::protocol if it is malformed.
Result<cluster::Promise> parse_promise(std::string_view json);

/// Requests a promise from `member`. Errc::stale_epoch: it has promised a later epoch. After
/// Errc::unavailable or Errc::deadline the member may or may not have promised.
Result<cluster::Promise> ask_promise(const cluster::Member& member, const net::Credentials& credentials,
                                     std::uint64_t cluster, Epoch epoch, MonotonicTime deadline);

/// Encodes the response of GET /v1/election.
std::string peer_state_json(const cluster::PeerState& state);
/// Requests and decodes that response.
Result<cluster::PeerState> ask_state(const cluster::Member& member, const net::Credentials& credentials,
                                     MonotonicTime deadline);

/// Sends POST /v1/reach; see cluster::NodeRole::ask_to_reach().
Result<std::string> ask_to_reach(const cluster::Member& member, const net::Credentials& credentials,
                                 const cluster::Member& target, MonotonicTime deadline);

/// The parameters of POST /v1/vouch (decision 0026).
struct VouchRequest {
  NodeId member;              ///< the node that is asked
  std::uint64_t cluster = 0;  ///< the primary's
  cluster::PrimaryInfo primary;
  Duration term{};
  bool announces_restart = false;  ///< the primary is about to make a hot restart
};
/// Returns the term that `member` has granted. Errc::stale_epoch: it has promised a later epoch.
Result<Duration> ask_vouch(const cluster::Member& member, const net::Credentials& credentials,
                           const VouchRequest& request, MonotonicTime deadline);

struct PullContext {
  storage::Store& store;
  storage::Replica& replica;  ///< must have no active subscriber
  ThreadPool& pool;
  std::string hostname;  ///< of this node
  net::Credentials credentials;
  replication::OutputGate* gate = nullptr;
};
/// Brings `databases` to the positions that `member` reported, under the last promised epoch. Diverged local
/// change sets go to lost+found, as does a database listed with TXID 0, which the cluster does not have.
/// Waits and fails like replication::pull_databases().
Result<void> pull(const PullContext& context, const cluster::Member& member,
                  const std::map<std::string, cluster::Holding>& databases,
                  FunctionRef<Result<void>()> may_continue);

/// Returns the connected replicas that have adopted `epoch`.
std::vector<cluster::Member> adopted_members(const replication::Publisher& publisher, Epoch epoch);

}  // namespace sluice::server
