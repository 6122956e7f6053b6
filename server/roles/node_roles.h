// Holds the node's role and changes it while the mount keeps serving: follow(), lead() and stop_writes() of
// cluster::NodeRole. See docs/internals/election.md.
#pragma once

#include <atomic>
#include <memory>

#include "cluster/election/node_role.h"
#include "fuse/mount/mount.h"
#include "server/roles/primary_role.h"
#include "server/roles/replica_role.h"
#include "storage/recovery/role_change_locks.h"

namespace sluice::server {

/// Thread-safe. Role changes are serialised, but stop_writes() may run concurrently with one.
class NodeRoles {
 public:
  explicit NodeRoles(const NodeParts& parts) : parts_(parts) {}

  /// Sets the initial role. Call before mounting, because the mount queries the role.
  void begin(std::shared_ptr<ServingRole> role) EXCLUDES(state_mutex_);
  /// On a replica, finds the databases whose role change the previous process could not finish.
  storage::RoleChangeLocks& find_stuck(fuse::Mount& mount);
  /// Enables role changes. Call once the mount serves the initial role.
  void serve(fuse::Mount& mount) EXCLUDES(state_mutex_);
  /// Sets a callback that runs at once and after each role change. Call it before any role can change.
  void on_change(std::function<void(const std::shared_ptr<ServingRole>&)> changed) {
    changed_ = std::move(changed);
    changed_(now());
  }
  std::shared_ptr<ServingRole> now() const EXCLUDES(state_mutex_);
  /// True while this node's clients may write, and no other node can be the primary.
  bool is_leading() const { return leading_ && holds_lease(); }
  /// Always true with a static lease.
  bool holds_lease() const { return system_clock().now() < lease_expires_.load(); }
  /// Returns the rest of the lease, or nullopt unless the node is leading and has not begun to stop writes.
  std::optional<RunPeriod> run_period() const;
  /// Call whenever an elected node's lease is acquired, renewed or given up.
  void set_lease_expiry(MonotonicTime expires) { lease_expires_ = expires; }
  /// Return the current role if it has that type, otherwise nullptr.
  std::shared_ptr<PrimaryRole> primary() const;
  std::shared_ptr<ReplicaRole> replica() const;

  storage::MountAccess& access() const { return mount_->access(); }
  fuse::Mount& mount() const { return *mount_; }

  /// Stops the commits of this node's clients, so that the positions in a promise are final.
  void stop_commits();
  Result<void> follow(const std::optional<cluster::PrimaryInfo>& primary) EXCLUDES(change_mutex_);
  Result<void> lead(Epoch epoch, storage::Incomplete incomplete = storage::Incomplete::refuse,
                    storage::EpochStart start = storage::EpochStart::election) EXCLUDES(change_mutex_);
  void stop_writes(MonotonicTime deadline) EXCLUDES(stop_mutex_);

  /// Call before a voluntary handoff. Errc::unsupported if a client keeps a WAL locked and this node cannot
  /// make files immutable, so that stop_writes() would end the process. Waits up to two seconds per database.
  Result<void> check_writers_can_stop() EXCLUDES(stop_mutex_);

  /// Rejects further role changes and releases the locks that a stopped primary holds. Called at shutdown.
  void end() EXCLUDES(change_mutex_);

 private:
  void attach(fuse::Mount& mount);
  void become(std::shared_ptr<ServingRole> role) EXCLUDES(state_mutex_);
  std::set<std::string> unclean_databases() const;
  bool hold_all(bool include_unclean) REQUIRES(stop_mutex_);
  void freeze_stuck() REQUIRES(stop_mutex_);
  Result<void> thaw();
  Result<void> step_down(const std::optional<cluster::PrimaryInfo>& primary) REQUIRES(change_mutex_);
  Result<void> make_replicas(std::set<std::string> unclean) REQUIRES(change_mutex_);
  Result<void> step_up(Epoch epoch, storage::Incomplete incomplete, storage::EpochStart start)
      REQUIRES(change_mutex_);
  [[noreturn]] static void give_up(const std::string& what, const Error& error);

  const NodeParts parts_;
  std::function<void(const std::shared_ptr<ServingRole>&)> changed_;
  fuse::Mount* mount_ = nullptr;

  Mutex change_mutex_{"NodeRoles.change"};  ///< one change at a time
  bool ended_ GUARDED_BY(change_mutex_) = false;
  std::atomic<bool> leading_{false};  ///< clients may write
  std::atomic<MonotonicTime> lease_expires_{MonotonicTime::max()};
  std::atomic<unsigned> stops_{0};                            ///< calls of stop_writes()
  std::atomic<MonotonicTime> stop_by_{MonotonicTime::max()};  ///< earliest deadline of those calls
  Mutex stop_mutex_{"NodeRoles.stop"};              ///< held while taking or releasing the write locks
  std::unique_ptr<storage::RoleChangeLocks> held_;  ///< set once, by attach()
  mutable Mutex state_mutex_{"NodeRoles.state"};
  std::shared_ptr<ServingRole> role_ GUARDED_BY(state_mutex_);
};

}  // namespace sluice::server
