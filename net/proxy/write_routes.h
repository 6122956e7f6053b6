#pragma once

#include <map>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/mutex.h"

namespace sluice::net {

/// The path of `target`, with '*' for each part that looks like an ID. Requests with one route usually run
/// the same code.
std::string route_of(std::string_view target);

/// Learns the routes whose reads usually write, so that they skip their attempt on a replica. It only saves
/// time: a wrong guess sends a read to the primary, or runs it in both places. Each `refusals` is the present
/// ProxyNode::refused_writes(). Thread-safe.
class WriteRoutes {
 public:
  /// Decides for one request. Lets a few try the replica anyway, so that it notices a change.
  bool sends_to_primary(const std::string& route) EXCLUDES(mutex_);
  /// These two enclose each request to the local application. The mount cannot tell which of the running
  /// requests has tried to write, so `has_written` is true for all of them.
  void begin_request(std::uint64_t refusals) EXCLUDES(mutex_);
  void end_request(const std::string& route, bool has_written, std::uint64_t refusals) EXCLUDES(mutex_);

  std::vector<std::string> learned() const EXCLUDES(mutex_);
  /// True if the mount has lately refused a change while no request was running.
  bool has_stray_writes(std::uint64_t refusals) EXCLUDES(mutex_);

 private:
  struct Route {
    unsigned writes = 0;  ///< in a row
    unsigned forwarded = 0;
  };

  void note_stray_writes(std::uint64_t refusals) REQUIRES(mutex_);

  mutable Mutex mutex_{"WriteRoutes"};
  std::map<std::string, Route> routes_ GUARDED_BY(mutex_);  ///< those whose last local request has written
  std::size_t running_ GUARDED_BY(mutex_) = 0;
  std::uint64_t explained_ GUARDED_BY(mutex_) = 0;  ///< the refusals that need no report, or have one
  MonotonicTime stray_at_ GUARDED_BY(mutex_) = kLongAgo;
};

}  // namespace sluice::net
