#include "cluster/election/primary_watch.h"

namespace sluice::cluster {

PrimaryWatch::PrimaryWatch(Tasks& tasks, NodeRole& role, Vouch& vouch, const StatusBoard& status,
                           const ElectionOptions& options, std::function<void()> changed)
    : tasks_(tasks),
      role_(role),
      vouch_(vouch),
      status_(status),
      options_(options),
      changed_(std::move(changed)),
      wakeup_(tasks.make_wakeup()) {
  thread_ = tasks.start("primary-watch", [this] { run(); });
}

PrimaryWatch::~PrimaryWatch() {
  {
    MutexLock lock(mutex_);
    stopping_ = true;
  }
  wakeup_->notify();
  thread_.reset();
}

void PrimaryWatch::watch(const std::optional<PrimaryInfo>& primary) {
  {
    MutexLock lock(mutex_);
    if (std::exchange(primary_, primary) == primary) return;
    lost_ = Epoch(0);
  }
  wakeup_->notify();
}

void PrimaryWatch::expect_restart(Epoch epoch) {
  MutexLock lock(mutex_);
  restarting_ = epoch;
  announced_at_ = tasks_.clock().now();
}

Epoch PrimaryWatch::lost() const {
  MutexLock lock(mutex_);
  return lost_;
}

bool PrimaryWatch::is_watching(const std::optional<PrimaryInfo>& primary) const {
  MutexLock lock(mutex_);
  return !stopping_ && primary_ == primary;
}

void PrimaryWatch::run() {
  for (;;) {
    std::optional<PrimaryInfo> primary;
    {
      MutexLock lock(mutex_);
      if (stopping_) return;
      primary = primary_;
    }
    if (primary)
      watch_until_replaced(*primary);
    else
      wakeup_->wait_until(tasks_.clock().now() + std::chrono::minutes(1));
  }
}

// The primary counts as lost only after direct requests have failed for `request_time`, so that a pause of
// this process does not count.
void PrimaryWatch::watch_until_replaced(const PrimaryInfo& primary) {
  const Clock& clock = tasks_.clock();
  const Duration timeout = options_.loss_timeout;
  const Duration request_time = timeout * 3 / 5;
  std::optional<std::uint64_t> last_reads;  // unset until the first connection
  MonotonicTime heard_at = clock.now();
  MonotonicTime failing_since = MonotonicTime::max();
  const auto has_new_data = [&] {
    const std::optional<std::uint64_t> reads = role_.reads_from_primary();
    return reads && std::exchange(last_reads, reads) != reads;
  };
  while (is_watching(primary)) {
    const bool is_excused = is_restarting(primary, clock.now() + request_time);
    const MonotonicTime now = clock.now();
    bool is_heard = has_new_data() || is_excused;
    // Until the primary has served this node, it may be a candidate that is still changing the rules.
    const bool has_served = last_reads || role_.lineage()->number() == primary.epoch;
    const bool may_lose = has_served && role_.rules().is_synchronous();
    const Duration patience = role_.reads_from_primary() ? timeout - request_time : timeout / 10;
    if (!is_heard && now - heard_at >= patience && (may_lose || vouch_.current())) {
      is_heard = holds_lease(primary, now + request_time) || has_new_data();
      failing_since = std::min(failing_since, now);
    }
    if (is_heard) {
      heard_at = clock.now();
      failing_since = MonotonicTime::max();
    }
    // A request can time out slightly early, and a second one would double the wait.
    const MonotonicTime soon = clock.now() + timeout / 50;
    report(primary, may_lose && soon - heard_at >= timeout && soon - request_time >= failing_since);
    wakeup_->wait_until(clock.now() + timeout / 12);
  }
}

bool PrimaryWatch::is_restarting(const PrimaryInfo& primary, MonotonicTime deadline) {
  if (MutexLock lock(mutex_); restarting_ != primary.epoch) return false;
  const MonotonicTime asked_at = tasks_.clock().now();
  const Result<PeerState> state = role_.ask_state({NodeId(0), primary.hostname, primary.url}, deadline);
  MutexLock lock(mutex_);
  const bool is_next_process = state.has_value() && state->uptime < asked_at - announced_at_;
  if (is_next_process) restarting_ = Epoch(0);
  return true;
}

bool PrimaryWatch::holds_lease(const PrimaryInfo& primary, MonotonicTime deadline) {
  const std::optional<Vouch::Current> vouched = vouch_.current();  // the primary held its lease before this
  const Result<PeerState> state = role_.ask_state({NodeId(0), primary.hostname, primary.url}, deadline);
  if (state.has_error() || !state->held) return false;
  if (*state->held == primary.epoch) return true;
  // I6: another node may have taken the URL of a primary that still runs.
  if (vouched && vouched->primary == primary && status_.lists(state->id, primary.url)) {
    vouch_.cancel(primary.epoch);
    changed_();
  }
  return false;
}

void PrimaryWatch::report(const PrimaryInfo& primary, bool is_lost) {
  const Epoch lost = is_lost ? primary.epoch : Epoch(0);
  {
    MutexLock lock(mutex_);
    if (primary_ != primary || std::exchange(lost_, lost) == lost) return;
  }
  LOG_WARN("the primary {} {}", primary.hostname, is_lost ? "does not answer" : "answers again");
  changed_();
}

}  // namespace sluice::cluster
