// Keeps ESTALE away from clients while replication replaces an ordinary file again and again.
//
// A request for a replaced file fails with ESTALE. The kernel then looks the name up and repeats the request,
// but only once. The file that such a lookup finds is therefore held open for a moment, so that the repeated
// request succeeds even if the file has been replaced again.
//
// On a replica, a writer may use that file only if its first attempt has fetched the primary's last version.
#pragma once

#include <map>

#include "base/scheduler.h"
#include "fuse/ops/open_nodes.h"

namespace sluice::fuse {

/// Thread-safe. `thread` is that of a client's request.
class StaleRetries {
 public:
  enum class Attempt {
    first,
    retry,              ///< may also be a new call that follows a repeated one, such as open(2) after stat(2)
    retry_after_fetch,  ///< the refused request was a writer's, and has fetched the primary's last version
  };

  explicit StaleRetries(OpenNodes& open_nodes) : open_nodes_(open_nodes) {}

  /// Answers `request` with ESTALE. `fetched` is the path that it has fetched from the primary, if any.
  void refuse(Request& request, std::string fetched = {}) EXCLUDES(mutex_);
  /// Call for each GETATTR. If it repeats a stat(2), returns the attributes from remember(), which it must
  /// get in place of ESTALE.
  std::optional<struct stat> take_attributes(pid_t thread, InodeId node) EXCLUDES(mutex_);
  /// Call if a lookup fails, after which the thread's call ends or creates the file.
  void forget(pid_t thread) EXCLUDES(mutex_);
  /// True if the thread's lookup follows refuse().
  bool is_retrying(pid_t thread) const EXCLUDES(mutex_);
  /// Holds the regular file `node` for the thread. Returns false if it has been replaced already.
  bool hold(pid_t thread, InodeId node) EXCLUDES(mutex_);
  /// Keeps the reply to a lookup that follows refuse(). A hold does not keep a database from going stale.
  void remember(pid_t thread, const EntryReply& reply) EXCLUDES(mutex_);
  /// Attempt::first unless `node` is held for the thread. Reports each retry once.
  Attempt take(pid_t thread, const NodeView& node) EXCLUDES(mutex_);

 private:
  struct Retry {
    InodeId node{};  ///< 0 before the lookup
    MonotonicTime expires{};
    std::string fetched{};
    std::optional<EntryReply> found{};  ///< see remember()
  };
  void release_expired() EXCLUDES(mutex_);

  OpenNodes& open_nodes_;
  mutable Mutex mutex_{"StaleRetries"};
  std::map<pid_t, Retry> retries_ GUARDED_BY(mutex_);
  std::vector<Retry> held_ GUARDED_BY(mutex_);  ///< each counts as an open of its node
  Scheduler timer_{"stale-retries", 1, [this](const std::string&) { release_expired(); }};
};

}  // namespace sluice::fuse
