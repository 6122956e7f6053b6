#pragma once

#include <array>
#include <atomic>
#include <functional>
#include <list>
#include <map>
#include <memory>
#include <string>

#include "base/thread_pool.h"
#include "fuse/session/request.h"

namespace sluice::fuse {

/// Holds the requests that begin a write while no primary can take it, and runs them again (decision 0028). A
/// waiting request uses no observer and no thread, so it delays no role change. Thread-safe.
class WaitingWrites {
 public:
  /// The `name` of the writes to anything but a database's content. No database has this name.
  static constexpr const char* kTree = "";

  /// See MountOptions::write_wait.
  explicit WaitingWrites(Duration limit) : limit_(limit) {}
  Duration limit() const { return limit_; }

  /// Calls `retry` after a short pause, on a thread that it must not block. Answers `request` with `err`
  /// instead once the writes to `name` have waited for the limit, after stop(), or if the client is being
  /// killed. The request must have changed nothing.
  void wait(const std::string& name, Request request, int err, std::function<void(Request)> retry)
      EXCLUDES(mutex_);
  /// A write to `name` has begun, so the next one may wait for the whole limit again.
  void end_outage(const std::string& name) EXCLUDES(mutex_);
  /// Ends all present and later waits, and returns once no retry is running. Idempotent.
  void stop() EXCLUDES(mutex_);

  /// A SQLite transaction, or a change of a name or an ordinary file.
  enum Kind { transaction, tree_change };
  /// Counts a request as being in progress, until the last copy is destroyed.
  using Ticket = std::shared_ptr<void>;
  /// Take the ticket before testing is_paused(), so that the caller of pause() sees every request that goes
  /// on.
  Ticket enter(Kind kind);
  /// Until resume(), the callers make new writes of this kind wait.
  void pause(Kind kind) { is_paused_[kind] = true; }
  void resume(Kind kind) { is_paused_[kind] = false; }
  bool is_paused(Kind kind) const { return is_paused_[kind]; }
  bool has_tickets(Kind kind) const { return tickets_[kind] != 0; }

 private:
  struct Outage {
    MonotonicTime deadline;
    MonotonicTime last_request;
  };
  struct Waiter {
    Request request;
    std::function<void(Request)> retry;
  };

  bool may_wait(const std::string& name) REQUIRES(mutex_);
  void retry_all() EXCLUDES(mutex_);

  const Duration limit_;
  std::array<std::atomic<bool>, 2> is_paused_{};    ///< by Kind
  std::array<std::atomic<unsigned>, 2> tickets_{};  ///< by Kind
  Mutex mutex_{"WaitingWrites"};
  bool stopped_ GUARDED_BY(mutex_) = false;
  std::map<std::string, Outage> outages_ GUARDED_BY(mutex_);
  std::list<Waiter> waiters_ GUARDED_BY(mutex_);  ///< retry_all() is queued while this is not empty
  ThreadPool retries_{"write-wait", 1};
};

}  // namespace sluice::fuse
