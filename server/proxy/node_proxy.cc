#include "server/proxy/node_proxy.h"

#include <limits>

#include "base/log.h"
#include "base/utf8.h"

namespace sluice::server {
namespace {

/// Under load, the writes of this interval share one published watermark.
constexpr auto kPublishInterval = std::chrono::milliseconds(2);
constexpr auto kPublishRetry = std::chrono::milliseconds(20);

}  // namespace

Result<std::unique_ptr<NodeProxy>> NodeProxy::bind(const net::ProxyOptions& options,
                                                   const std::string& spool_dir, const SecretStore& secrets,
                                                   DescriptorStore* descriptors) {
  std::unique_ptr<NodeProxy> node(
      new NodeProxy(secrets, options.runs_on_primary ? kStandbyInterval : kPublishInterval));
  TRY_ASSIGN(node->proxy_, net::Proxy::bind(options, spool_dir, descriptors));
  return node;
}

void NodeProxy::serve(const NodeRoles& roles, Elector* elector, replication::OutputGate& gate) {
  gate_ = &gate;
  roles_ = &roles;
  elector_ = elector;
  proxy_->serve(*this);
}

void NodeProxy::set_role(const std::shared_ptr<ServingRole>& role) {
  auto primary = std::dynamic_pointer_cast<PrimaryRole>(role);
  auto replica = std::dynamic_pointer_cast<ReplicaRole>(role);
  const bool is_primary = primary != nullptr;
  {
    MutexLock lock(mutex_);
    if (is_primary) last_primary_epoch_ = primary->epoch();
    primary_.swap(primary);  // the old role is destroyed after unlocking
    replica_.swap(replica);
  }
  if (is_primary) issue_watermark();  // it covers those of all earlier primaries
  proxy_->node_changed();
}

void NodeProxy::reached(Watermark watermark) {
  {
    MutexLock lock(mutex_);
    watermark_ = watermark;
  }
  proxy_->node_changed();
}

void NodeProxy::note_forwarded_commit(Watermark watermark) {
  MutexLock lock(mutex_);
  forwarded_ = std::max(forwarded_, watermark);
}

void NodeProxy::stop() {
  if (proxy_) proxy_->stop();
  if (gate_ != nullptr) gate_->forget(this);
  publisher_.join();
}

net::ProxyNode::Upstream NodeProxy::upstream() const {
  std::shared_ptr<ReplicaRole> replica;
  {
    MutexLock lock(mutex_);
    replica = replica_;
  }
  Upstream upstream;
  if (replica == nullptr) return upstream;
  if (const auto primary = replica->followed()) {
    upstream.url = primary->url;
    upstream.epoch = primary->epoch.value();
    if (elector_ != nullptr) upstream.cluster = elector_->cluster_id();
  }
  upstream.hostname = printable(replica->primary_host());
  upstream.is_connected = replica->connected();
  if (const auto lag_ms = replica->lag_ms()) upstream.lag = std::chrono::milliseconds(*lag_ms);
  return upstream;
}

std::optional<Result<void>> NodeProxy::await_durability(std::optional<std::uint64_t> since,
                                                        replication::OutputGate::Done done) {
  std::shared_ptr<PrimaryRole> primary;
  {
    MutexLock lock(mutex_);
    primary = primary_;
  }
  if (primary != nullptr && primary->has_confirmed_all(since)) return Result<void>();
  return gate_->wait(since, this, std::move(done));
}

Watermark NodeProxy::watermark() const {
  MutexLock lock(mutex_);
  return watermark_;
}

Watermark NodeProxy::issue_watermark() {
  MutexLock lock(mutex_);
  if (primary_ == nullptr) {
    const Watermark known = std::max(watermark_, forwarded_);
    if (last_primary_epoch_ == Epoch(0)) return known;
    // If the node was demoted during the write, only a later primary can cover it.
    return std::max(known, Watermark{last_primary_epoch_.value(), std::numeric_limits<std::uint64_t>::max()});
  }
  // The monotonic clock continues across a hot restart, and a start after a reboot begins a new epoch.
  const auto uptime =
      std::chrono::duration_cast<std::chrono::microseconds>(monotonic_now().time_since_epoch());
  const auto now_us = static_cast<std::uint64_t>(uptime.count());
  watermark_ = {last_primary_epoch_.value(), std::max(now_us, watermark_.time_us + 1)};
  publisher_.schedule("", next_publication_);
  return watermark_;
}

// The response does not wait for this. The watermark is read first, so the capture finds all of its commits.
void NodeProxy::publish() {
  std::shared_ptr<PrimaryRole> primary;
  Watermark watermark;
  {
    MutexLock lock(mutex_);
    next_publication_ = deadline_in(publish_interval_);
    primary = primary_;
    watermark = watermark_;
  }
  if (primary == nullptr) return;
  // Until it succeeds, the replicas forward the reads that wait for this watermark.
  if (primary->publish_watermark(watermark).has_error()) publisher_.schedule("", deadline_in(kPublishRetry));
}

}  // namespace sluice::server
