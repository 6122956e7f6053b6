// Holds a node's output until everything that the node has shown is durable (decision 0036). The term is that
// of Cloudflare's Durable Objects. The users are the proxy, and the connections to downstream replicas.
//
// A node has "shown" the data that its clients can read. The gate numbers it with a sequence. A replica
// advances the sequence when content arrives, and its upstream node confirms it. A primary does not see the
// commits that reach a WAL through passthrough, so each wait advances the sequence, and the primary confirms
// that number once it has captured all commits and a quorum has them.
//
// A node is "in doubt" while it has shown data that no confirmation will follow, as after a failover.
#pragma once

#include <deque>
#include <functional>
#include <optional>

#include "base/errors.h"
#include "base/mutex.h"

namespace sluice::replication {

/// Thread-safe. No call blocks.
class OutputGate {
 public:
  using Sequence = std::uint64_t;
  /// Changes whenever a failover may have discarded something that the node has shown.
  using Generation = std::uint64_t;
  /// Runs on any thread, with the gate locked. It must not block or call the gate.
  using Done = std::function<void(const Result<void>&)>;

  // ---- for the users ----

  /// False if nothing has to wait.
  bool is_enabled() const EXCLUDES(mutex_);
  /// Call before the data is read. nullopt while the node may be showing data that a failover has discarded.
  std::optional<Generation> generation() const EXCLUDES(mutex_);
  /// Waits until all that the node has shown so far is durable. Returns the outcome if it is known at once,
  /// and otherwise passes it to `done`. Errc::stale_epoch: the generation is no longer `since`, so no later
  /// wait can succeed either. Errc::deadline: the data is not durable yet.
  std::optional<Result<void>> wait(std::optional<Generation> since, const void* owner, Done done)
      EXCLUDES(mutex_);
  /// True if the present source's last conclusion was an error. On a replica, that includes the primary's
  /// own.
  bool is_failing() const EXCLUDES(mutex_);
  /// Drops the waits of `owner`. None of them is running on return.
  void forget(const void* owner) EXCLUDES(mutex_);

  // ---- for the node's present source of data ----

  /// The node does not know whether its data is durable, and every wait fails until end_doubt() or lead().
  void begin_doubt() EXCLUDES(mutex_);
  /// The replica has caught up with its upstream node, which confirms what it sends if `is_enabled`.
  void end_doubt(bool is_enabled) EXCLUDES(mutex_);
  /// The upstream node confirms what it sends.
  void enable() EXCLUDES(mutex_);
  /// The node is the primary. Each wait calls `request`, under the same rules as Done. An empty one disables
  /// the gate.
  void lead(std::function<void()> request) EXCLUDES(mutex_);
  /// The replica's connection has ended, so no confirmation will follow. Begins a doubt if anything is
  /// unconfirmed.
  void end_source() EXCLUDES(mutex_);
  /// Like end_source(), for a primary whose clients can no longer commit. `is_durable`: all of its commits
  /// are.
  void end_leading(bool is_durable) EXCLUDES(mutex_);

  /// On a primary, shown() if that is confirmed and the generation is still `since`. Otherwise nullopt.
  std::optional<Sequence> settled(std::optional<Generation> since) const EXCLUDES(mutex_);
  Sequence shown() const EXCLUDES(mutex_);
  /// Call before content can become visible. Does nothing while the gate is disabled.
  void show(Sequence sequence) EXCLUDES(mutex_);
  /// Ends the waits up to `sequence` with `outcome`. Success also covers later waits for it.
  void conclude(Sequence sequence, const Result<void>& outcome) EXCLUDES(mutex_);

 private:
  enum class State { disabled, in_doubt, following, leading };
  struct Waiter {
    Sequence sequence = 0;
    const void* owner = nullptr;
    Done done;
  };

  void end_waits(Sequence sequence, const Result<void>& outcome) REQUIRES(mutex_);
  void doubt() REQUIRES(mutex_);

  mutable Mutex mutex_{"OutputGate"};
  State state_ GUARDED_BY(mutex_) = State::disabled;
  Generation generation_ GUARDED_BY(mutex_) = 0;
  Sequence shown_ GUARDED_BY(mutex_) = 0;
  Sequence confirmed_ GUARDED_BY(mutex_) = 0;
  bool is_failing_ GUARDED_BY(mutex_) = false;
  std::deque<Waiter> waiters_ GUARDED_BY(mutex_);  ///< by sequence
  std::function<void()> request_ GUARDED_BY(mutex_);
};

}  // namespace sluice::replication
