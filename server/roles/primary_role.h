// The primary's side of a node: capture, and a publisher for the replicas.
#pragma once

#include <set>

#include "fuse/capture/capture.h"
#include "replication/sender/quorum.h"
#include "server/halt/halt_grants.h"
#include "server/roles/serving_role.h"

namespace sluice::server {

class PrimaryRole final : public ServingRole {
 public:
  /// `connected`: clients are connected to the mount already (a hot restart, or the node was a replica until
  /// now).
  PrimaryRole(const NodeParts& parts, Epoch epoch, bool connected);

  /// Before the mount asks observer(). Captures what was committed while nobody did.
  Result<void> recover();
  /// The mount serves, or is about to.
  Result<void> serve(storage::MountAccess& access) {
    halts_->serve(access);
    return capture_->start(access);
  }

  fuse::Capture& capture() { return *capture_; }
  const replication::Publisher& publisher() const { return *publisher_; }
  Epoch epoch() const { return epoch_; }
  /// No other node writes here any more.
  void end_halts() { halts_->end_all(); }
  /// Commits that wait for other nodes fail, now and from now on.
  void refuse_waiting() {
    if (quorum_) quorum_->stop();
  }
  /// The node is the primary no longer, while the mount serves on: see Capture::hand_over. Replicas are sent
  /// the rest.
  std::set<std::string> hand_over(const std::set<std::string>& in_use);

  storage::Role role() const override { return storage::Role::primary; }
  fuse::Observer& observer() override { return *capture_; }
  void add_to(ApiContext& context) override;
  void add_summary(NodeStatus& status) const override { status.epoch = epoch_; }
  void add_databases(NodeStatus& status) const override;
  std::string primary_host() const override { return {}; }
  std::string primary_url() const override { return {}; }
  std::optional<std::int64_t> lag_ms() const override { return 0; }
  Pos position(storage::Database& database) override;
  void scrub_found(const std::string& name, const VerifyReport& report) override;
  void release_mount() override {
    halts_->end_all();
    capture_->release_mount();
  }
  void stop() override;

 private:
  const NodeParts parts_;
  const Epoch epoch_;
  std::atomic<bool> leaving_{false};
  std::unique_ptr<replication::Quorum> quorum_;  ///< if any commits wait
  std::shared_ptr<replication::Publisher> publisher_;
  std::unique_ptr<fuse::Capture> capture_;
  std::unique_ptr<HaltGrants> halts_;
};

}  // namespace sluice::server
