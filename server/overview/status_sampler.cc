#include "server/overview/status_sampler.h"

namespace sluice::server {

void StatusSampler::start(Sources sources) {
  sources_ = std::move(sources);
  scheduler_.schedule("", monotonic_now());
}

StatusHistory StatusSampler::history() {
  MutexLock lock(mutex_);
  const NodeStatus summary = sources_.summary();
  history_.note_primary(summary, system_clock().wall_ms());
  history_.note_replicas(summary, sources_.replicas());
  return history_;
}

void StatusSampler::sample() {
  constexpr std::int64_t kTickMs = 1000;
  scheduler_.schedule("", deadline_in(std::chrono::milliseconds(kTickMs)));
  MutexLock lock(mutex_);
  const NodeStatus summary = sources_.summary();
  history_.note_primary(summary, system_clock().wall_ms());
  if (elapsed_ms_ % kLagInterval_ms == 0) {
    history_.note_replicas(summary, sources_.replicas());
    history_.sample_lag(summary);
  }
  elapsed_ms_ += kTickMs;
}

}  // namespace sluice::server
