#pragma once

#include <functional>
#include <thread>

#include "base/mutex.h"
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

  ~StatusSampler() { stop(); }
  void start(Sources sources);
  void stop() EXCLUDES(mutex_);
  /// Returns a copy that includes the current primary and replicas. Requires start().
  StatusHistory history() EXCLUDES(mutex_);

 private:
  void run() EXCLUDES(mutex_);

  Sources sources_;
  Mutex mutex_;  ///< held while calling `sources_`, so that observations are recorded in order
  CondVar stopped_;
  bool stopping_ GUARDED_BY(mutex_) = false;
  StatusHistory history_ GUARDED_BY(mutex_);
  std::thread thread_;
};

}  // namespace sluice::server
