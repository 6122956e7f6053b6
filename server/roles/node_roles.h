// Which role the node has, and its change while the mount serves: follow(), lead() and stop_writes() of
// cluster::NodeRole. docs/ARCHITECTURE.md, "A node changes its role".
#pragma once

#include <atomic>
#include <memory>

#include "cluster/election/node_role.h"
#include "fuse/mount/mount.h"
#include "server/roles/primary_role.h"
#include "server/roles/replica_role.h"
#include "storage/role/role_change_locks.h"

namespace sluice::server {

/// The other half of cluster::NodeRole: promises, and what goes over the network. NodeRoles passes these
/// calls on.
class ElectionRpc {
 public:
  virtual ~ElectionRpc() = default;
  virtual Epoch newest_epoch() const = 0;
  virtual Result<cluster::Promise> promise(Epoch epoch) = 0;
  virtual Result<cluster::Promise> ask_promise(const cluster::Member& member, Epoch epoch,
                                               MonotonicTime deadline) = 0;
  virtual Result<void> pull(const cluster::Member& member,
                            const std::map<std::string, cluster::Holding>& databases,
                            MonotonicTime deadline) = 0;
  virtual std::vector<cluster::Member> adopted_members() const = 0;
  /// This node leads `epoch` from now on: noted durably before a client can write.
  virtual Result<void> adopted(Epoch epoch) = 0;
};

/// Thread-safe; calls that change the role come one at a time, but for stop_writes().
class NodeRoles final : public cluster::NodeRole {
 public:
  explicit NodeRoles(const NodeParts& parts) : parts_(parts) {}

  /// The role that the node starts in; before the mount, which asks for it.
  void begin(std::shared_ptr<ServingRole> role) EXCLUDES(state_mutex_);
  /// There is a mount: what a change of the role in an earlier process could not bring to its end, if the
  /// node is a replica now.
  storage::RoleChangeLocks& find_stuck(fuse::Mount& mount);
  /// The mount serves the role: from now on it can be changed.
  void serve(fuse::Mount& mount) EXCLUDES(state_mutex_);
  /// Before the node offers role() to anybody.
  void set_calls(ElectionRpc* calls) { calls_ = calls; }
  /// Before serve(): called by it, and with each change, when the role serves.
  void on_change(std::function<void(const std::shared_ptr<ServingRole>&)> changed) {
    changed_ = std::move(changed);
  }
  std::shared_ptr<ServingRole> now() const EXCLUDES(state_mutex_);
  /// The same, if it is that one; else nullptr.
  std::shared_ptr<PrimaryRole> primary() const;
  std::shared_ptr<ReplicaRole> replica() const;

  Epoch newest_epoch() const override;
  Result<cluster::Promise> promise(Epoch epoch) override;
  Result<cluster::Promise> ask_promise(const cluster::Member& member, Epoch epoch,
                                       MonotonicTime deadline) override;
  Result<void> pull(const cluster::Member& member, const std::map<std::string, cluster::Holding>& databases,
                    MonotonicTime deadline) override;
  std::vector<cluster::Member> adopted_members() const override;

  Result<void> follow(const std::optional<cluster::PrimaryInfo>& primary) override EXCLUDES(change_mutex_);
  Result<void> lead(Epoch epoch) override EXCLUDES(change_mutex_);
  void stop_writes(MonotonicTime deadline) override EXCLUDES(stop_mutex_);

  /// The node ends: no change of its role any more. The locks that a stopped primary holds are given back.
  void end() EXCLUDES(change_mutex_);

 private:
  void attach(fuse::Mount& mount);
  void become(std::shared_ptr<ServingRole> role) EXCLUDES(state_mutex_);
  std::set<std::string> left_behind() const;
  bool hold_all(bool left_behind_too) REQUIRES(stop_mutex_);
  void freeze_stuck() REQUIRES(stop_mutex_);
  Result<void> thaw();
  Result<void> step_down(const std::optional<cluster::PrimaryInfo>& primary) REQUIRES(change_mutex_);
  Result<void> make_replicas(std::set<std::string> unclean) REQUIRES(change_mutex_);
  Result<void> step_up(Epoch epoch) REQUIRES(change_mutex_);
  [[noreturn]] static void give_up(const std::string& what, const Error& error);

  const NodeParts parts_;
  ElectionRpc* calls_ = nullptr;
  std::function<void(const std::shared_ptr<ServingRole>&)> changed_;
  fuse::Mount* mount_ = nullptr;

  Mutex change_mutex_ ACQUIRED_BEFORE(stop_mutex_);  ///< one change at a time
  bool ended_ GUARDED_BY(change_mutex_) = false;
  std::atomic<bool> leading_{false};                          ///< clients may write
  std::atomic<unsigned> stops_{0};                            ///< calls of stop_writes()
  std::atomic<MonotonicTime> stop_by_{MonotonicTime::max()};  ///< the earliest that any of them asks for
  Mutex stop_mutex_ ACQUIRED_BEFORE(state_mutex_);  ///< who takes the write locks, or gives them back
  std::unique_ptr<storage::RoleChangeLocks> held_;  ///< set once, by attach()
  mutable Mutex state_mutex_;
  std::shared_ptr<ServingRole> role_ GUARDED_BY(state_mutex_);
};

}  // namespace sluice::server
