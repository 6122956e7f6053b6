// Tracks each member's durable positions and blocks commits until a quorum has them (decision 0010).
#pragma once

#include <atomic>
#include <functional>
#include <map>
#include <string>
#include <unordered_map>
#include <vector>

#include "base/mutex.h"
#include "storage/quorum_waiter.h"

namespace sluice::replication {

/// The members that the cluster record lists. Thread-safe; called with locks held, so it must not block.
class Membership {
 public:
  virtual ~Membership() = default;
  /// Only the nodes that the next primary consults may count towards a quorum (decision 0009). Once true for
  /// a node, it must stay true.
  virtual bool is_member(NodeId node) = 0;
  /// True if the record lists `node` at another URL. It may then be a clone, whose acknowledgements do not
  /// count.
  virtual bool has_moved(NodeId node, const std::string& url) const = 0;
};

struct QuorumOptions {
  /// The number of members, including the primary, that must store a commit to this database. With 0 or 1,
  /// commits do not wait. The result for a database must never change.
  std::function<unsigned(std::string_view database)> needed;
  Duration timeout = std::chrono::seconds(5);
  Membership* membership = nullptr;  ///< nullptr with a static lease, where all nodes count
};

/// Counts the other members' acknowledgements. The caller syncs the primary's own copy. Thread-safe.
class Quorum final : public storage::QuorumWaiter {
 public:
  explicit Quorum(QuorumOptions options) : options_(std::move(options)) {}

  /// Records that `member` has synced `database` up to `txid` of this primary's history.
  void record(NodeId member, const std::string& database, Txid txid) EXCLUDES(mutex_);
  /// Drops a disconnected member's acknowledgements. Commits that already reached a quorum are unaffected.
  void forget(NodeId member) EXCLUDES(mutex_);

  bool needs_quorum(std::string_view database) const override { return options_.needed(database) > 1; }
  Duration timeout() const override { return options_.timeout; }
  Result<void> wait(const std::string& database, Txid txid, MonotonicTime deadline) override EXCLUDES(mutex_);

  /// The number of commits currently waiting.
  std::size_t waiting() const { return waiting_.load(std::memory_order_relaxed); }
  /// Makes current and future waits fail with Errc::cancelled.
  void stop() EXCLUDES(mutex_);

 private:
  struct Waiter {
    Txid txid;
    CondVar woken;
  };
  struct Holdings {
    std::map<NodeId, Txid> members;
    Txid held;  ///< highest TXID that has reached a quorum; never decreases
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
