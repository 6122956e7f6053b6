// The simulated lease store, as one node sees it.
#pragma once

#include "tests/unit/cluster/world.h"

namespace sluice::cluster {

class World::Store final : public Leaser {
 public:
  Store(World& world, std::size_t node) : world_(world), node_(node), changed_(machine().make_wakeup()) {}

  Result<std::unique_ptr<cluster::Lease>> take_over(const PrimaryInfo& self, Epoch above, Epoch replaced,
                                                    MonotonicTime deadline) override;
  Result<std::unique_ptr<cluster::Lease>> resume(const std::string& identity, Epoch epoch,
                                                 MonotonicTime expires) override;
  Result<std::optional<PrimaryInfo>> primary(MonotonicTime deadline) override;
  Result<std::optional<PrimaryInfo>> await_change(const std::optional<PrimaryInfo>& known,
                                                  MonotonicTime deadline) override;
  Result<ClusterRecord> read_record(MonotonicTime deadline) override;
  Result<std::string> write_record(const ClusterRecord& record, MonotonicTime deadline) override;
  void cancel() override;

  void notify() { changed_->notify(); }

 private:
  class HeldLease;
  Tasks& machine() { return world_.simulation_.machine(node_); }
  MonotonicTime now() { return machine().clock().now(); }
  /// Simulates a round trip. `body` runs between the request and the response, or not at all.
  Result<void> call(MonotonicTime deadline, const std::function<void()>& body);
  Duration ttl() const { return world_.options_.lease_time; }
  bool connected() const;
  std::optional<PrimaryInfo> present() const;

  World& world_;
  const std::size_t node_;
  const std::unique_ptr<Wakeup> changed_;
  bool cancelled_ = false;
};

}  // namespace sluice::cluster
