#pragma once

#include <memory>

#include "base/mutex.h"
#include "base/scheduler.h"
#include "net/proxy.h"
#include "server/roles/elector.h"

namespace sluice::server {

/// Connects the HTTP proxy to the node's current role, and issues watermarks on the primary (decision 0022).
/// Thread-safe.
class NodeProxy final : private net::ProxyNode {
 public:
  /// `secrets` must outlive it. See net::Proxy::bind() for the other arguments and the errors.
  static Result<std::unique_ptr<NodeProxy>> bind(const net::ProxyOptions& options,
                                                 const std::string& spool_dir, const SecretStore& secrets,
                                                 DescriptorStore* descriptors);
  ~NodeProxy() override { stop(); }

  net::Proxy& proxy() { return *proxy_; }
  /// Call after the first set_role(). The references must outlive stop().
  /// `elector` is nullptr with a static lease.
  void serve(const NodeRoles& roles, Elector* elector, replication::OutputGate& gate);
  /// Call whenever the role, or a replica's primary, changes.
  void set_role(const std::shared_ptr<ServingRole>& role) EXCLUDES(mutex_);
  /// This node, a replica, has reached `watermark`.
  void reached(Watermark watermark) EXCLUDES(mutex_);
  /// `watermark` covers a commit that this node, a replica, has sent to the primary.
  void note_forwarded_commit(Watermark watermark) EXCLUDES(mutex_);
  Watermark issue_watermark() override EXCLUDES(mutex_);
  /// Call before the mount stops. Idempotent.
  void stop() EXCLUDES(mutex_);

 private:
  NodeProxy(const SecretStore& secrets, Duration publish_interval)
      : secrets_(secrets), publish_interval_(publish_interval) {}

  bool is_leading() const override { return roles_->is_leading(); }
  bool is_confirmed_at(MonotonicTime time) override {
    return elector_ == nullptr || elector_->is_confirmed_at(time);
  }
  bool is_standing_by() const override { return elector_ != nullptr && elector_->is_standing_by(); }
  bool is_unfit_for_backup() const override { return elector_ && !elector_->backup_unfitness().empty(); }
  Upstream upstream() const override EXCLUDES(mutex_);
  Watermark watermark() const override EXCLUDES(mutex_);
  std::uint64_t ended_writes() const override { return roles_->mount().ended_writes(); }
  net::Credentials credentials() const override { return secrets_.credentials(); }
  bool holds_responses() const override { return gate_->is_enabled(); }
  std::optional<std::uint64_t> generation() const override { return gate_->generation(); }
  std::optional<Result<void>> await_durability(std::optional<std::uint64_t> since,
                                               replication::OutputGate::Done done) override EXCLUDES(mutex_);
  void publish() EXCLUDES(mutex_);

  const SecretStore& secrets_;
  const Duration publish_interval_;
  const NodeRoles* roles_ = nullptr;
  Elector* elector_ = nullptr;
  replication::OutputGate* gate_ = nullptr;
  mutable Mutex mutex_{"NodeProxy"};
  std::shared_ptr<PrimaryRole> primary_ GUARDED_BY(mutex_);  ///< at most one of the two is set
  std::shared_ptr<ReplicaRole> replica_ GUARDED_BY(mutex_);
  Watermark watermark_ GUARDED_BY(mutex_);  ///< the last one issued or reached
  Watermark forwarded_ GUARDED_BY(mutex_);  ///< covers the commits that this node has forwarded
  Epoch last_primary_epoch_ GUARDED_BY(mutex_);
  MonotonicTime next_publication_ GUARDED_BY(mutex_){};
  Scheduler publisher_{"watermark", 1, [this](const std::string&) { publish(); }};
  std::unique_ptr<net::Proxy> proxy_;
};

}  // namespace sluice::server
