// Which members hold what durably, and the commits that wait for that
// (docs/decisions/0010-quorum-commits.md).
#pragma once

#include <atomic>
#include <functional>
#include <map>
#include <string>
#include <unordered_map>
#include <vector>

#include "base/mutex.h"
#include "storage/commit_gate.h"

namespace sluice::replication {

struct QuorumOptions {
  /// How many members have to hold a commit of this database, the primary among them; up to 1: it waits for
  /// nobody. Constant.
  std::function<unsigned(std::string_view database)> needed;
  Duration timeout = std::chrono::seconds(5);
  /// Does this node count? Only who is asked before the next epoch may (decision 0009). Called with a lock
  /// held; who counts once does so for good. Empty: all do.
  std::function<bool(NodeId)> is_member{};
};

/// Counts the other members' acknowledgements; the primary's own copy is its caller's business. Thread-safe.
class Quorum final : public storage::CommitGate {
 public:
  explicit Quorum(QuorumOptions options) : options_(std::move(options)) {}

  /// `member` holds `database` up to `txid` on disk, in the history that this primary leads.
  void record(NodeId member, const std::string& database, Txid txid) EXCLUDES(mutex_);
  /// It has left: what it may hold counts for no commit that is still waiting, unless it was enough already.
  void forget(NodeId member) EXCLUDES(mutex_);

  bool gates(std::string_view database) const override { return options_.needed(database) > 1; }
  Duration timeout() const override { return options_.timeout; }
  Result<void> wait(const std::string& database, Txid txid, MonotonicTime deadline) override EXCLUDES(mutex_);

  /// Commits that wait now.
  std::size_t waiting() const { return waiting_.load(std::memory_order_relaxed); }
  /// Whoever waits, now or later, gets Errc::cancelled.
  void stop() EXCLUDES(mutex_);

 private:
  struct Waiter {
    Txid txid;
    CondVar woken;
  };
  struct Holdings {
    std::map<NodeId, Txid> members;
    Txid held;  ///< up to here enough members had it at one time; never goes back
    std::vector<Waiter*> waiters;
  };

  void count(const std::string& database, Holdings& holdings) REQUIRES(mutex_);

  const QuorumOptions options_;
  std::atomic<std::size_t> waiting_{0};
  Mutex mutex_;
  std::unordered_map<std::string, Holdings> databases_ GUARDED_BY(mutex_);
  bool stopped_ GUARDED_BY(mutex_) = false;
};

}  // namespace sluice::replication
