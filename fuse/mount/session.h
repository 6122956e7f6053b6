// The FUSE session: libfuse's protocol engine over our own /dev/fuse descriptor, its worker threads, and the
// table of request handlers.
#pragma once

#include <array>
#include <atomic>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>

#include "base/errors.h"
#include "base/fd.h"
#include "base/latency_histogram.h"
#include "base/mutex.h"
#include "base/thread_pool.h"
#include "fuse/ops/operations.h"
#include "fuse/protocol.h"
#include "fuse/restart/in_flight.h"
#include "fuse/session/passthrough.h"
#include "fuse/session/request_run.h"

struct fuse_session;

namespace sluice::fuse {

/// Thread-safe after create().
class Session {
 public:
  /// Takes ownership of `device`, a mounted /dev/fuse descriptor. Clients see backing inode numbers XOR
  /// `inode_mask`. `state` is nullptr without hot restart.
  static Result<std::unique_ptr<Session>> create(UniqueFd device, Operations& operations,
                                                 unsigned max_threads, unsigned stack_depth,
                                                 std::uint64_t inode_mask, restart::State* state);
  /// The workers must have ended (wait_ended).
  ~Session();

  /// Starts the workers and waits for the kernel's INIT, or returns Errc::deadline. After a hot restart it
  /// replays the saved INIT and asks the kernel to resend unanswered requests; it returns Errc::unsupported
  /// if this program would have negotiated different options.
  Result<void> start(int deadline_ms);
  /// True if the kernel supports passthrough. Valid after start().
  bool passthrough_offered() const { return init_.offered(); }
  fuse_session* handle() { return session_; }
  /// True if the kernel can resend unanswered requests (Linux 6.9). Valid after start().
  bool can_resend() const { return init_.can_resend(); }

  /// True once every worker has ended: the file system was unmounted or the connection aborted.
  bool wait_ended(int timeout_ms) EXCLUDES(mutex_);
  /// `callback` runs once when the last worker exits, or now if all have. It must not wait for the session.
  void on_end(std::function<void()> callback) EXCLUDES(mutex_);

  std::map<std::string, std::uint64_t> request_counts() const;
  /// The time in request handlers. It excludes the wait of a request that a handler parks.
  LatencyCounts request_latency() const { return latency_.counts(); }

 private:
  Session(Operations& operations, unsigned max_threads, unsigned stack_depth, std::uint64_t inode_mask,
          restart::State* state);

  static ssize_t read_hook(int fd, void* buffer, std::size_t size, void* user);
  static ssize_t write_hook(int fd, iovec* parts, int count, void* user);
  Result<void> resume_connection();
  ssize_t give_saved_init(void* buffer, std::size_t size);
  ssize_t save_init_reply(int fd, const iovec* parts, int count);
  bool admit(int fd, const protocol::InHeader& header);
  void work();
  void poll_for_request();
  void add_worker() EXCLUDES(mutex_);
  bool retire() EXCLUDES(mutex_);
  void worker_ended() EXCLUDES(mutex_);
  void init_answered() EXCLUDES(mutex_);

  friend struct Handlers;

  Operations& operations_;
  const unsigned max_threads_;
  const std::uint64_t inode_mask_;
  InitPatch init_;
  restart::State* const state_;
  std::optional<restart::InFlight> in_flight_;
  bool repeating_init_ = false;  // changed only before the workers start
  bool init_differs_ = false;
  fuse_session* session_ = nullptr;
  std::array<std::atomic<std::uint64_t>, 64> counts_{};
  LatencyHistogram latency_;
  std::atomic<int> idle_{0};          // workers waiting for a request
  std::atomic<bool> polling_{false};  // a worker is in poll_for_request()
  RequestRun run_;

  mutable Mutex mutex_{"Session"};
  CondVar changed_;
  bool initialised_ GUARDED_BY(mutex_) = false;
  bool ended_ GUARDED_BY(mutex_) = false;
  unsigned running_ GUARDED_BY(mutex_) = 0;
  std::function<void()> on_end_ GUARDED_BY(mutex_);
  ThreadPool workers_{"sluice-fuse", max_threads_};
};

}  // namespace sluice::fuse
