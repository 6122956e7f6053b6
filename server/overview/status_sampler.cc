#include "server/overview/status_sampler.h"

namespace sluice::server {

void StatusSampler::start(Sources sources) {
  sources_ = std::move(sources);
  thread_ = std::thread([this] { run(); });
}

void StatusSampler::stop() {
  {
    MutexLock lock(mutex_);
    stopping_ = true;
  }
  stopped_.notify_all();
  if (thread_.joinable()) thread_.join();
}

StatusHistory StatusSampler::history() {
  MutexLock lock(mutex_);
  const NodeStatus summary = sources_.summary();
  history_.note_primary(summary, system_clock().wall_ms());
  history_.note_replicas(summary, sources_.replicas());
  return history_;
}

void StatusSampler::run() {
  constexpr std::int64_t kTick_ms = 1000;
  MutexLock lock(mutex_);
  for (std::int64_t elapsed_ms = 0; !stopping_; elapsed_ms += kTick_ms) {
    const MonotonicTime next = deadline_in(std::chrono::milliseconds(kTick_ms));
    const NodeStatus summary = sources_.summary();
    history_.note_primary(summary, system_clock().wall_ms());
    if (elapsed_ms % kLagInterval_ms == 0) {
      history_.note_replicas(summary, sources_.replicas());
      history_.sample_lag(summary);
    }
    while (!stopping_ && monotonic_now() < next) stopped_.wait_until(mutex_, next);
  }
}

}  // namespace sluice::server
