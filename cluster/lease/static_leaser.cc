#include <condition_variable>
#include <mutex>
#include <utility>

#include "cluster/lease/lease.h"

namespace sluice::cluster {
namespace {

// The configuration names the primary, so the epoch never changes.
constexpr Epoch kStaticEpoch{1};

class StaticLease final : public Lease {
 public:
  Epoch epoch() const override { return kStaticEpoch; }
  MonotonicTime expires() const override { return MonotonicTime::max(); }
  Duration renew_interval() const override { return Duration::zero(); }
  Result<void> renew(MonotonicTime) override { return {}; }
  Result<void> release(MonotonicTime) override { return {}; }
};

class StaticLeaser final : public Leaser {
 public:
  explicit StaticLeaser(StaticLeaseOptions options) : options_(std::move(options)) {
    options_.primary.epoch = kStaticEpoch;
  }

  std::string type() const override { return "static"; }

  Result<std::unique_ptr<Lease>> acquire(const PrimaryInfo& self, Epoch, MonotonicTime) override {
    if (options_.is_primary) return std::unique_ptr<Lease>(std::make_unique<StaticLease>());
    std::string holder = options_.primary.url.empty() ? options_.primary.hostname : options_.primary.url;
    return make_error(Errc::busy, "the configuration makes " + holder + " the primary, not " + self.hostname);
  }

  Result<std::optional<PrimaryInfo>> primary(MonotonicTime) override {
    if (options_.primary.url.empty() && options_.primary.hostname.empty())
      return std::optional<PrimaryInfo>();
    return std::optional<PrimaryInfo>(options_.primary);
  }

  Result<std::optional<PrimaryInfo>> await_change(const std::optional<PrimaryInfo>& known,
                                                  MonotonicTime deadline) override {
    TRY_ASSIGN(auto present, primary(deadline));
    if (present != known) return present;
    std::unique_lock lock(mutex_);
    if (cancelled_wakeup_.wait_until(lock, deadline, [this] { return cancelled_; }))
      return make_error(Errc::cancelled, "the wait for another primary was cancelled");
    return present;
  }

  Result<ClusterRecord> read_record(MonotonicTime) override { return ClusterRecord{}; }
  Result<std::string> write_record(const ClusterRecord&, MonotonicTime) override {
    return make_error(Errc::unsupported, "a static lease has no store for the cluster record");
  }

  void cancel() override {
    {
      const std::lock_guard lock(mutex_);
      cancelled_ = true;
    }
    cancelled_wakeup_.notify_all();
  }

 private:
  StaticLeaseOptions options_;
  std::mutex mutex_;
  std::condition_variable cancelled_wakeup_;
  bool cancelled_ = false;
};

}  // namespace

std::unique_ptr<Leaser> make_static_leaser(StaticLeaseOptions options) {
  return std::make_unique<StaticLeaser>(std::move(options));
}

}  // namespace sluice::cluster
