#pragma once

#include <memory>

#include "base/mutex.h"
#include "net/proxy.h"
#include "server/roles/elector.h"
#include "server/roles/watermarks.h"

namespace sluice::server {

/// Connects the HTTP proxy to the node's current role. Thread-safe.
class NodeProxy final : private net::ProxyNode {
 public:
  /// `secrets` and `watermarks` must outlive it. See net::Proxy::bind() for the other arguments and the
  /// errors.
  static Result<std::unique_ptr<NodeProxy>> bind(const net::ProxyOptions& options,
                                                 const std::string& spool_dir, const SecretStore& secrets,
                                                 Watermarks& watermarks, DescriptorStore* descriptors);
  ~NodeProxy() override { stop(); }

  net::Proxy& proxy() { return *proxy_; }
  /// Call after the first set_role(). The references must outlive stop().
  /// `elector` is nullptr with a static lease.
  void serve(const NodeRoles& roles, Elector* elector, replication::OutputGate& gate);
  /// Call whenever the role, or a replica's primary, changes.
  void set_role(const std::shared_ptr<ServingRole>& role) EXCLUDES(mutex_);
  /// Call before the mount stops. Idempotent.
  void stop() EXCLUDES(mutex_);

 private:
  NodeProxy(const SecretStore& secrets, Watermarks& watermarks)
      : secrets_(secrets), watermarks_(watermarks) {}

  bool is_leading() const override { return roles_->is_leading(); }
  bool is_confirmed_at(MonotonicTime time) override {
    return elector_ == nullptr || elector_->is_confirmed_at(time);
  }
  bool is_standing_by() const override { return elector_ != nullptr && elector_->is_standing_by(); }
  bool is_unfit_for_backup() const override { return elector_ && !elector_->backup_unfitness().empty(); }
  Upstream upstream() const override EXCLUDES(mutex_);
  Watermark watermark() const override { return watermarks_.latest(); }
  Watermark issue_watermark() override { return watermarks_.issue(); }
  std::uint64_t ended_writes() const override { return roles_->mount().ended_writes(); }
  std::uint64_t refused_writes() const override { return roles_->mount().refused_writes(); }
  net::Credentials credentials() const override { return secrets_.credentials(); }
  bool holds_responses() const override { return gate_->is_enabled(); }
  bool is_confirmation_failing() override;
  std::optional<std::uint64_t> generation() const override { return gate_->generation(); }
  std::optional<Result<void>> await_durability(std::optional<std::uint64_t> since,
                                               replication::OutputGate::Done done) override EXCLUDES(mutex_);

  const SecretStore& secrets_;
  Watermarks& watermarks_;
  const NodeRoles* roles_ = nullptr;
  Elector* elector_ = nullptr;
  replication::OutputGate* gate_ = nullptr;
  mutable Mutex mutex_{"NodeProxy"};
  std::shared_ptr<PrimaryRole> primary_ GUARDED_BY(mutex_);  ///< at most one of the two is set
  std::shared_ptr<ReplicaRole> replica_ GUARDED_BY(mutex_);
  std::unique_ptr<net::Proxy> proxy_;
};

}  // namespace sluice::server
