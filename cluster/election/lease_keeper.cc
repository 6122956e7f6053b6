#include "cluster/election/lease_keeper.h"

#include <algorithm>
#include <atomic>

#include "base/check.h"
#include "base/log.h"

namespace sluice::cluster {
namespace {

constexpr Duration kIdle = std::chrono::minutes(1);
constexpr Duration kStopInterval = std::chrono::milliseconds(20);  // between calls of stop_writes()

}  // namespace

/// A store's lease that lasts for at least as long as the members have vouched for it (decision 0026).
class LeaseKeeper::ExtendedLease final : public Lease {
 public:
  explicit ExtendedLease(std::shared_ptr<Lease> stored) : stored_(std::move(stored)) {}

  Epoch epoch() const override { return stored_->epoch(); }
  MonotonicTime expires() const override { return std::max(stored_->expires(), extended_.load()); }
  MonotonicTime confirmed_until() const override {
    return std::max(stored_->confirmed_until(), extended_.load());
  }
  Duration renew_interval() const override { return stored_->renew_interval(); }
  Result<void> renew(MonotonicTime deadline) override { return stored_->renew(deadline); }
  Result<void> release(MonotonicTime deadline) override { return stored_->release(deadline); }
  std::string identity() const override { return stored_->identity(); }

  const Lease& stored() const { return *stored_; }
  void extend(MonotonicTime time) { extended_ = std::max(extended_.load(), time); }

 private:
  const std::shared_ptr<Lease> stored_;
  std::atomic<MonotonicTime> extended_{kLongAgo};  ///< changes under the keeper's mutex
};

LeaseKeeper::LeaseKeeper(Tasks& tasks, LeaseKeeperOptions options)
    : tasks_(tasks),
      options_(std::move(options)),
      renew_wakeup_(tasks.make_wakeup()),
      watch_wakeup_(tasks.make_wakeup()) {
  renewer_ = tasks.start("lease-renewer", [this] { renew_until_stopped(); });
  watcher_ = tasks.start("lease-watch", [this] { watch_until_stopped(); });
}

LeaseKeeper::~LeaseKeeper() {
  {
    MutexLock lock(mutex_);
    stopping_ = true;
  }
  renew_wakeup_->notify();
  watch_wakeup_->notify();
  renewer_.reset();
  watcher_.reset();
}

void LeaseKeeper::hold(std::shared_ptr<Lease> lease) {
  {
    MutexLock lock(mutex_);
    CHECK(lease != nullptr && lease_ == nullptr);  // I6: the previous epoch has ended
    lease_ = std::make_shared<ExtendedLease>(std::move(lease));
    ended_ = false;
    renew_until_ = MonotonicTime::max();
    note(lease_.get());
  }
  renew_wakeup_->notify();
  watch_wakeup_->notify();
}

bool LeaseKeeper::valid() const {
  MutexLock lock(mutex_);
  return is_valid();
}

bool LeaseKeeper::is_valid() const {
  return lease_ != nullptr && !ended_ && tasks_.clock().now() < lease_->expires() - options_.stop_time;
}

std::optional<LeaseKeeper::Stored> LeaseKeeper::stored() const {
  MutexLock lock(mutex_);
  if (!is_valid() || tasks_.clock().now() >= renew_until_) return std::nullopt;
  return Stored{lease_->epoch(), lease_->stored().expires()};
}

void LeaseKeeper::extend(Epoch epoch, MonotonicTime time) {
  MutexLock lock(mutex_);
  if (!is_valid() || lease_->epoch() != epoch) return;
  lease_->extend(time);
  note(lease_.get());
}

void LeaseKeeper::give_up(Epoch epoch) {
  {
    MutexLock lock(mutex_);
    if (lease_ != nullptr && lease_->epoch() == epoch) end();
  }
  watch_wakeup_->notify();
}

MonotonicTime LeaseKeeper::ends() const {
  MutexLock lock(mutex_);
  return lease_ != nullptr && !ended_ ? lease_->expires() : kLongAgo;
}

void LeaseKeeper::stop_renewing_at(MonotonicTime time) {
  MutexLock lock(mutex_);
  renew_until_ = time;
}

std::shared_ptr<Lease> LeaseKeeper::detach() {
  MutexLock lock(mutex_);
  note(nullptr);
  return std::exchange(lease_, nullptr);
}

void LeaseKeeper::end() {
  ended_ = true;
  note(nullptr);
}

void LeaseKeeper::renew_until_stopped() {
  std::shared_ptr<Lease> renewed;
  MonotonicTime next{};
  bool is_failing = false;
  for (;;) {
    std::shared_ptr<Lease> lease;
    {
      MutexLock lock(mutex_);
      if (stopping_) return;
      if (!ended_ && tasks_.clock().now() < renew_until_) lease = lease_;
    }
    const MonotonicTime now = tasks_.clock().now();
    const Duration interval = lease != nullptr ? lease->renew_interval() : Duration::zero();
    // A lease resumed after a hot restart may be close to expiry.
    if (lease != renewed && lease != nullptr)
      next = std::min(now, lease->confirmed_until() - 3 * interval) + interval;
    renewed = lease;
    if (interval == Duration::zero()) {
      renew_wakeup_->wait_until(now + kIdle);
      continue;
    }
    if (now < next) {
      renew_wakeup_->wait_until(next);
      continue;
    }
    const Result<void> done = lease->renew(std::min(lease->expires(), now + interval));
    renewals_.observe(tasks_.clock().now() - now);
    const bool was_failing = std::exchange(is_failing, done.has_error());
    if (done.has_value()) {
      if (was_failing) LOG_INFO("renewed the lease");
      next = now + interval;
      {
        MutexLock lock(mutex_);
        if (lease_ == lease && !ended_) note(lease.get());
      }
    } else if (done.error().code == Errc::cancelled) {  // permanent, so the lease will expire
      next = now + kIdle;
    } else if (done.error().code == Errc::stale_epoch) {
      LOG_WARN("the lease is lost: {}", done.error().message);
      give_up(lease->epoch());
    } else {
      if (!was_failing) LOG_WARN("could not renew the lease, will retry: {}", done.error().message);
      next = tasks_.clock().now() + interval / 8;
    }
    // Also after a failure, because the members may be extending the lease.
    if (!options_.must_yield || !valid() || !options_.must_yield(tasks_.clock().now() + interval)) continue;
    give_up(lease->epoch());
    if (options_.may_release_early && options_.may_release_early())
      ignore_error(lease->release(tasks_.clock().now() + interval), "otherwise the lease expires");
  }
}

// Blocks only in stop_writes(), which keeps its deadline. Also detects expiry during a SIGSTOP.
void LeaseKeeper::watch_until_stopped() {
  std::shared_ptr<Lease> reported;
  for (;;) {
    std::shared_ptr<Lease> lease;
    bool ended = false;
    {
      MutexLock lock(mutex_);
      if (stopping_) return;
      lease = lease_;
      ended = ended_;
    }
    const MonotonicTime now = tasks_.clock().now();
    if (lease == nullptr) {
      watch_wakeup_->wait_until(now + kIdle);
      continue;
    }
    const MonotonicTime stop_at = lease->expires() - options_.stop_time;
    if (!ended && now < stop_at) {
      watch_wakeup_->wait_until(stop_at);  // a renewal may postpone it
      continue;
    }
    {
      MutexLock lock(mutex_);
      if (lease_ != lease) continue;
      end();
    }
    options_.stop_writes(std::max(std::min(lease->expires(), now + options_.stop_time), now + kStopInterval));
    {
      // If the next epoch began meanwhile, the call may have stopped its writes, so that epoch must end too.
      MutexLock lock(mutex_);
      if (lease_ != lease) end();
    }
    if (reported != lease) options_.ended();
    reported = lease;
    watch_wakeup_->wait_until(tasks_.clock().now() + kStopInterval);
  }
}

}  // namespace sluice::cluster
