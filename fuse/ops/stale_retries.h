// Keeps ESTALE away from clients while replication replaces an ordinary file again and again.
//
// A request for a replaced file fails with ESTALE. The kernel then looks the name up and repeats the request,
// but only once. The file that such a lookup finds is therefore held open for a moment, so that the repeated
// request succeeds even if the file has been replaced again.
#pragma once

#include <map>

#include "base/scheduler.h"
#include "fuse/ops/open_nodes.h"

namespace sluice::fuse {

/// Thread-safe. `thread` is that of a client's request.
class StaleRetries {
 public:
  explicit StaleRetries(OpenNodes& open_nodes) : open_nodes_(open_nodes) {}

  /// Answers `request` with ESTALE.
  void refuse(Request& request) EXCLUDES(mutex_);
  /// True if the thread's lookup follows refuse().
  bool is_retrying(pid_t thread) const EXCLUDES(mutex_);
  /// Holds the regular file `node` for the thread. Returns false if it has been replaced already.
  bool hold(pid_t thread, InodeId node) EXCLUDES(mutex_);
  /// True, once, if `node` is held for the thread.
  bool take(pid_t thread, InodeId node) EXCLUDES(mutex_);

 private:
  struct Retry {
    InodeId node{};  ///< 0 before the lookup
    MonotonicTime expires{};
  };
  void release_expired() EXCLUDES(mutex_);

  OpenNodes& open_nodes_;
  mutable Mutex mutex_;
  std::map<pid_t, Retry> retries_ GUARDED_BY(mutex_);
  std::vector<Retry> held_ GUARDED_BY(mutex_);  ///< each counts as an open of its node
  Scheduler timer_{"stale-retries", 1, [this](const std::string&) { release_expired(); }};
};

}  // namespace sluice::fuse
