#include "tests/unit/cluster/world_store.h"

#include <algorithm>

namespace sluice::cluster {
using namespace std::chrono_literals;

class World::Store::HeldLease final : public cluster::Lease {
 public:
  HeldLease(Store& store, Epoch epoch, MonotonicTime expires)
      : store_(store), epoch_(epoch), expires_(expires) {}
  Epoch epoch() const override { return epoch_; }
  MonotonicTime expires() const override { return expires_; }
  Duration renew_interval() const override { return store_.ttl() / 4; }
  Result<void> renew(MonotonicTime deadline) override {
    const MonotonicTime sent = store_.now();
    bool ours = false;
    TRY(store_.call(deadline, [&] {
      auto& lease = store_.world_.store_.lease;
      ours = lease && lease->info.epoch == epoch_;
      if (ours) lease->until = store_.world_.simulation_.now() + store_.ttl();
    }));
    if (!ours) return make_error(Errc::stale_epoch, "another node holds the lease");
    expires_ = sent + store_.ttl() * 9 / 10;  // the clocks differ by 4 %
    return {};
  }
  Result<void> release(MonotonicTime deadline) override {
    return store_.call(deadline, [&] {
      auto& lease = store_.world_.store_.lease;
      if (!lease || lease->info.epoch != epoch_) return;
      lease.reset();
      for (auto& node : store_.world_.nodes_)
        if (node->leaser) node->leaser->notify();
    });
  }

 private:
  Store& store_;
  const Epoch epoch_;
  MonotonicTime expires_;
};

bool World::Store::connected() const {
  const Node& node = *world_.nodes_[node_];
  return !world_.store_.hangs && !node.dead && !node.without_store;
}

Result<void> World::Store::call(MonotonicTime deadline, const std::function<void()>& body) {
  Simulation& simulation = world_.simulation_;
  const auto hang = [&] {
    while (!cancelled_ && !world_.nodes_[node_]->dead && now() < deadline)
      simulation.sleep(std::min<Duration>(deadline - now() + 1us, 50ms));
    return cancelled_ ? make_error(Errc::cancelled, "cancelled")
                      : make_error(Errc::deadline, "no answer from the lease store");
  };
  if (cancelled_) return make_error(Errc::cancelled, "cancelled");
  simulation.sleep(simulation.random(100us, 5ms));
  if (!connected() || simulation.random(200) < world_.store_.lost_percent) return hang();
  body();
  simulation.sleep(simulation.random(100us, 5ms));
  if (!connected() || simulation.random(200) < world_.store_.lost_percent) return hang();
  return {};
}

std::optional<PrimaryInfo> World::Store::present() const {
  const auto& lease = world_.store_.lease;
  if (!lease || lease->until <= world_.simulation_.now()) return std::nullopt;
  return lease->info;
}

Result<std::unique_ptr<cluster::Lease>> World::Store::take_over(const PrimaryInfo& self, Epoch above,
                                                                Epoch replaced, MonotonicTime deadline) {
  const MonotonicTime sent = now();
  std::optional<Epoch> epoch;
  TRY(call(deadline, [&] {
    StoreState& store = world_.store_;
    if (present() && present()->epoch != replaced) return;
    store.epoch = std::max(store.epoch, above).next();
    epoch = store.epoch;
    PrimaryInfo info = self;
    info.epoch = store.epoch;
    store.lease = World::Lease{node_, info, world_.simulation_.now() + ttl()};
    for (auto& node : world_.nodes_)
      if (node->leaser) node->leaser->notify();
  }));
  if (!epoch) return make_error(Errc::busy, "held by another node");
  return std::unique_ptr<cluster::Lease>(std::make_unique<HeldLease>(*this, *epoch, sent + ttl() * 9 / 10));
}

Result<std::unique_ptr<cluster::Lease>> World::Store::resume(const std::string&, Epoch epoch,
                                                             MonotonicTime expires) {
  return std::unique_ptr<cluster::Lease>(std::make_unique<HeldLease>(*this, epoch, expires));
}

Result<std::optional<PrimaryInfo>> World::Store::primary(MonotonicTime deadline) {
  std::optional<PrimaryInfo> result;
  TRY(call(deadline, [&] { result = present(); }));
  return result;
}

Result<std::optional<PrimaryInfo>> World::Store::await_change(const std::optional<PrimaryInfo>& known,
                                                              MonotonicTime deadline) {
  for (;;) {
    if (cancelled_) return make_error(Errc::cancelled, "cancelled");
    if (world_.nodes_[node_]->watch_frozen) {
      changed_->wait_until(now() + 10ms);
      continue;
    }
    if (connected() && (present() != known || now() >= deadline)) return present();
    if (now() >= deadline) return make_error(Errc::deadline, "no answer from the lease store");
    // The store sends no notification when the lease expires.
    const auto& lease = world_.store_.lease;
    const Duration left =
        present() && connected() ? lease->until - world_.simulation_.now() : Duration(100ms);
    changed_->wait_until(std::min(deadline, now() + std::max<Duration>(left, 1ms)));
  }
}

Result<ClusterRecord> World::Store::read_record(MonotonicTime deadline) {
  ClusterRecord result;
  TRY(call(deadline, [&] {
    result.text = world_.store_.record;
    if (world_.store_.version != 0) result.version = std::to_string(world_.store_.version);
  }));
  return result;
}

Result<std::string> World::Store::write_record(const ClusterRecord& record, MonotonicTime deadline) {
  std::optional<std::string> version;
  TRY(call(deadline, [&] {
    StoreState& store = world_.store_;
    if (record.version != (store.version != 0 ? std::to_string(store.version) : "")) return;
    store.record = record.text;
    version = std::to_string(++store.version);
  }));
  if (!version) return make_error(Errc::busy, "the record was changed");
  return *version;
}

void World::Store::cancel() {
  cancelled_ = true;
  changed_->notify();
}

}  // namespace sluice::cluster
