// The replica's side of a node: apply, a subscriber to the primary if one is known, and a publisher for
// replicas of its own.
#pragma once

#include "cluster/lease/lease.h"
#include "fuse/write_guard.h"
#include "replication/receiver/subscriber.h"
#include "server/halt/local_halts.h"
#include "server/roles/serving_role.h"
#include "storage/role/role_change_locks.h"

namespace sluice::server {

class ReplicaRole final : public ServingRole {
 public:
  explicit ReplicaRole(const NodeParts& parts);

  /// Clients that were connected before may open databases at once: they must not be told EAGAIN.
  /// `locks_left`: by the process before this one.
  void serve_connected(storage::MountAccess* locks_left);
  /// The mount serves. `resume`: it was taken over. `held`: from the primary that this node was, or nullptr;
  /// outlives the role.
  Result<void> serve(storage::MountAccess& access, bool resume, storage::RoleChangeLocks* held);
  /// Connects to `primary`, or to nobody. One call at a time.
  void follow(const std::optional<cluster::PrimaryInfo>& primary) EXCLUDES(mutex_);
  /// The node becomes the primary, while the mount serves on: see storage::hand_over(). Follows nobody.
  Result<void> hand_over(storage::RoleChangeLocks& held);
  /// nullptr: not served yet.
  storage::Replica* databases() const { return live_; }
  /// Before another epoch begins: clients of this node write nothing any more.
  void end_halts() { halts_->end_all(); }
  /// After hand_over(), when another publisher has taken over.
  void end() { publisher_->stop(); }

  storage::Role role() const override { return storage::Role::replica; }
  fuse::Observer& observer() override { return *guard_; }
  void add_to(ApiContext& context) override;
  void add_summary(NodeStatus& status) const override;
  void add_databases(NodeStatus& status) const override;
  std::string primary_host() const override;
  std::string primary_url() const override EXCLUDES(mutex_);
  std::optional<std::int64_t> lag_ms() const override;
  Pos position(storage::Database& database) override;
  void scrub_found(const std::string& name, const VerifyReport& report) override;
  void release_mount() override;
  void stop() override {
    if (publisher_) publisher_->stop();
  }

 private:
  std::shared_ptr<replication::Subscriber> subscriber() const EXCLUDES(mutex_);
  Result<void> ask_for_pages(const std::string& name, const std::vector<Pgno>& pages);
  Result<void> repair(const std::string& name, const std::vector<Pgno>& pages,
                      const std::function<bool()>& cancelled);

  const NodeParts parts_;
  storage::LockedDatabases locked_;
  std::unique_ptr<LocalHalts> halts_;
  std::unique_ptr<fuse::WriteGuard> guard_;
  std::unique_ptr<storage::Replica> replica_;
  std::atomic<storage::Replica*> live_{
      nullptr};  ///< the same, for the virtual files, which may ask before it is there
  std::shared_ptr<replication::Publisher> publisher_;
  mutable Mutex mutex_;
  std::optional<cluster::PrimaryInfo> primary_ GUARDED_BY(mutex_);
  std::shared_ptr<replication::Subscriber> subscriber_ GUARDED_BY(mutex_);
};

}  // namespace sluice::server
