// What the election tells its node to do, and asks it. server/ implements it: only that knows mount, capture,
// apply and replication. docs/decisions/0009-epochs.md has the protocol.
#pragma once

#include <map>
#include <optional>
#include <string>
#include <vector>

#include "cluster/lease/lease.h"

namespace sluice::cluster {

/// A node that holds data of this cluster.
struct Member {
  NodeId id;  ///< 0: not known yet (from the configuration)
  std::string hostname;
  std::string url;
  bool in_sync = false;
};

/// What a node has of one database.
struct Holding {
  Pos pos;
  Epoch epoch;  ///< of the last change set; never later than that
};

/// A node's answer to "promise to take nothing from epochs before this one".
struct Promise {
  NodeId id;
  Epoch adopted;
  std::map<std::string, Holding> databases;
};

/// Called by one thread at a time, the election's, but for stop_writes(), which may come from another at any
/// moment, and ask_promise(), which asks several members side by side.
class NodeRole {
 public:
  virtual ~NodeRole() = default;

  /// The newest epoch that this node has promised or seen.
  virtual Epoch newest_epoch() const = 0;
  /// Promises `epoch` durably and says what is here. Errc::stale_epoch: a later one was promised already. On
  /// a primary: stops writers first.
  virtual Result<Promise> promise(Epoch epoch) = 0;
  /// The same of another node, over the network. Errc::unavailable, Errc::deadline: no answer.
  virtual Result<Promise> ask_promise(const Member& member, Epoch epoch, MonotonicTime deadline) = 0;
  /// Pulls these databases from `member` until they are at least where it said they are. TXID 0: it has none,
  /// ours is put away. Only while following nobody.
  virtual Result<void> pull(const Member& member, const std::map<std::string, Holding>& databases,
                            MonotonicTime deadline) = 0;

  /// Becomes or stays a replica of `primary`; nullopt: of nobody until one is known (databases can be read).
  /// On a primary: stops writers first, captures what they committed. Clients keep their connections.
  virtual Result<void> follow(const std::optional<PrimaryInfo>& primary) = 0;
  /// Replica to primary in the epoch `epoch`: applies what was received, notes `epoch` as adopted, then lets
  /// clients write. Clients keep their connections. On an error the node is a replica of nobody.
  virtual Result<void> lead(Epoch epoch) = 0;
  /// I6: when this returns no commit of a client succeeds any more; reading goes on. It returns by `deadline`
  /// or ends the process.
  virtual void stop_writes(MonotonicTime deadline) = 0;

  /// On a primary: the members that are connected and have adopted its epoch. in_sync: not behind by more
  /// than some seconds.
  virtual std::vector<Member> adopted_members() const = 0;
  /// On a primary whose writers are stopped: returns when `member` has everything, durably. Without it the
  /// next primary fetches what it lacks: nothing is lost, but it takes longer.
  virtual Result<void> await_caught_up(const Member& /*member*/, MonotonicTime /*deadline*/) { return {}; }
};

}  // namespace sluice::cluster
