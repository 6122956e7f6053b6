// A node's part in electing the primary: the lease store, the election (cluster/election/election.h), and
// what that asks of this node and of others.
#pragma once

#include <memory>
#include <set>
#include <string>

#include "base/mutex.h"
#include "cluster/election/election.h"
#include "server/roles/node_roles.h"

namespace sluice::server {

/// Thread-safe between start() and stop().
class Elector final : private ElectionRpc {
 public:
  /// `parts` and `roles` outlive it. Errc::invalid_argument: the configuration of the lease store.
  static Result<std::unique_ptr<Elector>> create(const NodeParts& parts, NodeRoles& roles);
  ~Elector() { stop(); }

  /// Before start(), see cluster::Election::resume: of a process before this one.
  void resume(const std::optional<SharedLeaseState::HeldLease>& lease, bool leads);
  /// The node serves.
  void start();
  /// A primary hands over first. No change of the role afterwards.
  void stop();

  cluster::ElectionStatus status() const { return election_->status(); }
  /// On the primary, or through it: `node` is gone for good (cluster::Election::forget()).
  Result<void> forget(const std::string& node, bool passed_on) EXCLUDES(members_mutex_);
  /// Is the node in the cluster's record? A moment old.
  bool is_member(NodeId node) EXCLUDES(members_mutex_);
  /// Another node asks (POST /v1/promise).
  Result<cluster::Promise> promise_to(Epoch epoch);
  /// Makes `node` (id, hostname or URL; empty: this one, or where it is the primary the best other) the next
  /// primary. `force`: this node, with what it and those who answer have.
  Result<void> promote(const std::string& node, bool force, bool passed_on);

 private:
  Elector(const NodeParts& parts, NodeRoles& roles) : parts_(parts), roles_(roles) {}

  Result<void> ask_primary(const std::string& target, bool passed_on) const;

  // ElectionRpc
  Epoch newest_epoch() const override;
  Result<cluster::Promise> promise(Epoch epoch) override;
  Result<cluster::Promise> ask_promise(const cluster::Member& member, Epoch epoch,
                                       MonotonicTime deadline) override;
  Result<void> pull(const cluster::Member& member, const std::map<std::string, cluster::Holding>& databases,
                    MonotonicTime deadline) override;
  std::vector<cluster::Member> adopted_members() const override;
  Result<void> adopted(Epoch epoch) override;

  const NodeParts& parts_;
  NodeRoles& roles_;
  std::unique_ptr<cluster::Leaser> leaser_;
  std::unique_ptr<cluster::Election> election_;
  Mutex members_mutex_;
  std::set<NodeId> members_ GUARDED_BY(members_mutex_);
  MonotonicTime looked_ GUARDED_BY(members_mutex_){};
};

}  // namespace sluice::server
