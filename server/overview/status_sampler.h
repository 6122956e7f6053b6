#pragma once

#include <functional>

#include "base/scheduler.h"
#include "server/overview/status_history.h"

namespace sluice::server {

/// Keeps a node's StatusHistory up to date on its own thread. Call start() and stop() from one thread;
/// history() is thread-safe.
class StatusSampler {
 public:
  /// Both are called from any thread, and must stay valid for the last call of history().
  struct Sources {
    std::function<NodeStatus()> summary;
    std::function<std::vector<ReplicaLag>()> replicas;
  };

  void start(Sources sources);
  void stop() { scheduler_.join(); }
  /// Returns a copy that includes the current primary and replicas. Requires start().
  StatusHistory history() EXCLUDES(mutex_);

 private:
  void sample() EXCLUDES(mutex_);

  Sources sources_;
  /// Held while calling `sources_`, so that observations are recorded in order.
  Mutex mutex_{"StatusSampler"};
  std::int64_t elapsed_ms_ GUARDED_BY(mutex_) = 0;
  StatusHistory history_ GUARDED_BY(mutex_);
  Scheduler scheduler_{"status", 1, [this](const std::string&) { sample(); }};
};

}  // namespace sluice::server
