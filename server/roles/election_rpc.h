// What the nodes of a cluster ask each other when an epoch begins (decision 0009, steps 2 and 4), and the
// answers. Building blocks for a cluster::NodeRole.
#pragma once

#include <map>
#include <string>
#include <vector>

#include "base/thread_pool.h"
#include "cluster/election/node_role.h"
#include "replication/sender/publisher.h"
#include "storage/replica/replica.h"

namespace sluice::server {

/// Promised, adopted, or seen in a change set.
Epoch newest_epoch(const storage::Store& store);

/// Promises `epoch` durably and says what is here. Everything that anybody may still be told is durable here
/// is in the answer. On a node that was the primary until now: after its writers were stopped and what they
/// committed was captured; its `replica` is nullptr. Errc::stale_epoch: a later one was promised.
Result<cluster::Promise> promise_here(storage::Store& store, storage::Replica* replica, Epoch epoch);

/// The answer of POST /v1/promise?epoch=N.
std::string promise_json(const cluster::Promise& promise);
/// Errc::protocol.
Result<cluster::Promise> parse_promise(std::string_view json);

/// Asks another node. Errc::stale_epoch: it has promised a later one; Errc::unavailable, Errc::deadline: no
/// answer; it may have promised all the same.
Result<cluster::Promise> ask_promise(const cluster::Member& member, const std::string& token, Epoch epoch,
                                     MonotonicTime deadline);

struct PullContext {
  storage::Store& store;
  storage::Replica& replica;  ///< no subscriber works on it
  ThreadPool& pool;
  std::string hostname;  ///< of this node
  std::string token;
};
/// Has these databases here as `member` said that it has them: what is here besides, of an older epoch, goes
/// to lost+found, as does a database of which it said TXID 0, which the cluster does not have. What is the
/// same already is left alone. The epoch is the one that was promised last.
Result<void> pull(const PullContext& context, const cluster::Member& member,
                  const std::map<std::string, cluster::Holding>& databases, MonotonicTime deadline);

/// Replicas that are connected to this primary of `epoch` and have adopted its epoch.
std::vector<cluster::Member> adopted_members(const replication::Publisher& publisher, Epoch epoch);

}  // namespace sluice::server
