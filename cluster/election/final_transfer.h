// Waits until the last commits of a primary that has stopped its writes have reached another node.
#pragma once

#include <map>
#include <optional>
#include <vector>

#include "base/errors.h"
#include "cluster/election/tasks.h"
#include "storage/types/backlog.h"

namespace sluice::cluster {

/// Paces a loop that polls the replicas' backlogs. The wait has no fixed limit: it ends when the replicas
/// stop making progress. Not thread-safe.
class FinalTransfer {
 public:
  /// A replica acknowledges nothing while it applies a large change set, or compares a large database.
  static constexpr std::chrono::seconds kStallLimit{20};
  /// For a replica to connect again.
  static constexpr std::chrono::seconds kReconnectLimit{3};

  explicit FinalTransfer(Tasks& tasks) : tasks_(tasks), pause_(tasks.make_wakeup()) {}

  Duration elapsed() const { return tasks_.clock().now() - began_; }
  /// Sleeps until the next poll. `awaited` holds the backlogs that the caller still waits for.
  /// Errc::deadline, which names the missing data, if none of them has made progress within the limit.
  Result<void> wait(const std::vector<Backlog>& awaited);

 private:
  Tasks& tasks_;
  const std::unique_ptr<Wakeup> pause_;
  const MonotonicTime began_ = tasks_.clock().now();
  MonotonicTime progressed_ = began_;
  MonotonicTime connected_ = began_;  ///< the last time that an awaited replica was
  MonotonicTime logged_ = began_;
  std::map<NodeId, std::uint64_t> progress_;  ///< at the last poll
  std::string last_state_ = "no other member is known to have them";
};

}  // namespace sluice::cluster
