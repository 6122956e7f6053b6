#include "tests/fault/sim/broken_lease.h"

#include <utility>

namespace sluice::sim {
namespace {

using cluster::ClusterRecord;
using cluster::PrimaryInfo;

class EndlessLease final : public cluster::Lease {
 public:
  explicit EndlessLease(std::unique_ptr<cluster::Lease> real) : real_(std::move(real)) {}
  Epoch epoch() const override { return real_->epoch(); }
  MonotonicTime expires() const override { return MonotonicTime::max(); }
  Duration renew_interval() const override { return real_->renew_interval(); }
  Result<void> renew(MonotonicTime deadline) override {
    (void)real_->renew(deadline);
    return {};
  }
  Result<void> release(MonotonicTime deadline) override { return real_->release(deadline); }

 private:
  const std::unique_ptr<cluster::Lease> real_;
};

class BrokenLeaser final : public cluster::Leaser {
 public:
  explicit BrokenLeaser(std::unique_ptr<cluster::Leaser> real) : real_(std::move(real)) {}
  Result<std::unique_ptr<cluster::Lease>> take_over(const PrimaryInfo& self, Epoch above, Epoch replaced,
                                                    MonotonicTime deadline) override {
    TRY_ASSIGN(auto lease, real_->take_over(self, above, replaced, deadline));
    return std::unique_ptr<cluster::Lease>(std::make_unique<EndlessLease>(std::move(lease)));
  }
  Result<std::optional<PrimaryInfo>> primary(MonotonicTime deadline) override {
    return real_->primary(deadline);
  }
  Result<std::optional<PrimaryInfo>> await_change(const std::optional<PrimaryInfo>& known,
                                                  MonotonicTime deadline) override {
    return real_->await_change(known, deadline);
  }
  Result<ClusterRecord> read_record(MonotonicTime deadline) override { return real_->read_record(deadline); }
  Result<std::string> write_record(const ClusterRecord& record, MonotonicTime deadline) override {
    return real_->write_record(record, deadline);
  }
  void cancel() override { real_->cancel(); }

 private:
  const std::unique_ptr<cluster::Leaser> real_;
};

}  // namespace

std::unique_ptr<cluster::Leaser> make_broken_leaser(std::unique_ptr<cluster::Leaser> real) {
  return std::make_unique<BrokenLeaser>(std::move(real));
}

}  // namespace sluice::sim
