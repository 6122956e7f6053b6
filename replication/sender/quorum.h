// Tracks each member's durable positions and blocks changes until a quorum has them (decision 0010).
#pragma once

#include <atomic>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <unordered_map>
#include <vector>

#include "base/function_ref.h"
#include "base/mutex.h"
#include "storage/quorum_waiter.h"

namespace sluice::replication {

/// The members that the cluster record lists. Thread-safe; called with locks held, so it must not block.
class Membership {
 public:
  virtual ~Membership() = default;
  /// For each list of members of which a commit needs a quorum, the members other than the primary
  /// (decision 0027). Never nullptr. Without a list, no commit has a quorum.
  using Voters = std::vector<std::vector<NodeId>>;
  virtual std::shared_ptr<const Voters> voters() const = 0;
  /// True if the record lists `node` at another URL. It may then be a clone, whose acknowledgements do not
  /// count.
  virtual bool has_moved(NodeId node, const std::string& url) const = 0;
  /// The counter that the record has for `node` within `epoch` (decision 0018). nullopt if it does not list
  /// the node, or has not been read yet.
  virtual std::optional<std::uint64_t> recorded_counter(NodeId node, Epoch epoch) const = 0;
};

struct QuorumOptions {
  /// The result for a database must never change. A majority needs `membership`.
  std::function<storage::SyncMode(std::string_view database)> needed;
  Duration timeout = std::chrono::seconds(5);  ///< without progress
  Membership* membership = nullptr;            ///< nullptr with a static lease, where all nodes count
  /// Runs before a rename waits for an asynchronous database, with no lock held. Must not block.
  std::function<void(const std::string& database)> hurry = [](const std::string&) {};
};

/// Counts the other members' acknowledgements. The caller syncs the primary's own copy. Thread-safe.
class Quorum final : public storage::QuorumWaiter {
 public:
  explicit Quorum(QuorumOptions options) : options_(std::move(options)) {}

  /// Records that `member` has synced `database` up to `txid` of this primary's history.
  void record(NodeId member, const std::string& database, Txid txid) EXCLUDES(mutex_);
  /// Records that `member` has synced the manifest up to `end`.
  void record_manifest(NodeId member, storage::Manifest::Cursor end) EXCLUDES(mutex_);
  /// Records that `member` has got further with `database`; see TransferProgress. It has yet to apply
  /// `partial_bytes`, and acknowledges nothing while it does, so it gets more time for them.
  void note_progress(NodeId member, const std::string& database, std::uint64_t partial_bytes)
      EXCLUDES(mutex_);
  /// The member is receiving an ordinary file, which delays every change (I18).
  void note_file_progress(NodeId member, std::uint64_t partial_bytes = 0) EXCLUDES(mutex_);
  /// Drops a disconnected member's acknowledgements. Commits that already reached a quorum are unaffected.
  void forget(NodeId member) EXCLUDES(mutex_);

  storage::SyncMode needed(std::string_view path) const override { return options_.needed(path); }
  Duration timeout() const override { return options_.timeout; }
  Result<void> wait(const std::string& database, Txid txid, MonotonicTime deadline) override EXCLUDES(mutex_);
  MonotonicTime progress_deadline(const std::string& database, Txid txid) override EXCLUDES(mutex_);
  Result<void> wait_for_database(const std::string& database, Txid txid, storage::SyncMode mode) override
      EXCLUDES(mutex_);
  Result<void> wait_for_manifest(storage::Manifest::Cursor end, storage::SyncMode mode) override
      EXCLUDES(mutex_);
  bool are_tree_changes_cancelled() const override { return is_cancelled(Change::tree); }

  /// True if enough members have synced `database` up to `txid`. Does not block.
  bool has(const std::string& database, Txid txid) EXCLUDES(mutex_);
  /// Like wait_for_database() and wait_for_manifest(), for the output gate. Only limit_output() cancels them,
  /// because a demotion still confirms the responses after it has stopped the writes.
  Result<void> wait_for_output(const std::string& database, Txid txid) EXCLUDES(mutex_);
  Result<void> wait_for_output(storage::Manifest::Cursor end, storage::SyncMode mode) EXCLUDES(mutex_);
  /// Makes those waits fail at `end`.
  void limit_output(MonotonicTime end) EXCLUDES(mutex_);

  /// How many members, including the primary, a commit to `database` needs now.
  std::size_t copies_needed(std::string_view database) const;
  /// The number of commits and changes of the tree that are waiting.
  std::size_t waiting() const { return waiting_.load(std::memory_order_relaxed); }
  /// True if a wait has failed, and no member has made progress since.
  bool has_failed() const { return has_failed_; }
  /// Makes current and future waits for changes of the tree fail with Errc::cancelled.
  void cancel_tree_changes() EXCLUDES(mutex_) { advance_to(State::commits_only); }
  /// Does so as soon as one of them has waited for `limit` from now on. A healthy quorum answers sooner.
  void limit_tree_changes(Duration limit) EXCLUDES(mutex_);
  /// Like cancel_tree_changes(), for commits too.
  void stop() EXCLUDES(mutex_) { advance_to(State::stopped); }

 private:
  using Position = std::uint64_t;  ///< a TXID, or a cursor of the manifest
  enum class State { running, commits_only, stopped };
  enum class Change { commit, tree, output };
  struct Waiter {
    Change change;
    Position position;
    storage::SyncMode mode;
    MonotonicTime deadline;
    CondVar woken{};
  };
  /// Of one database, or of the manifest.
  struct Holdings {
    std::map<NodeId, Position> members;
    std::map<NodeId, MonotonicTime> busy_until;  ///< each member's last progress, plus its time to apply
    std::vector<Position> held;  ///< [i]: the highest position that i + 1 members have had; never decreases
    Position held_by_majority = 0;  ///< likewise
    std::vector<Waiter*> waiters;
  };

  bool is_satisfied(const Holdings& holdings, const Waiter& waiter) const;
  MonotonicTime progress_deadline(const Holdings& holdings, Position position, storage::SyncMode mode) const
      REQUIRES(mutex_);
  static void end_apply_time(Holdings& holdings, NodeId member);
  void count(Holdings& holdings) REQUIRES(mutex_);
  /// `what` names the change in the error.
  Result<void> block_while_progressing(Holdings& holdings, Waiter& waiter, FunctionRef<std::string()> what)
      REQUIRES(mutex_);
  Result<void> block(Holdings& holdings, Waiter& waiter, FunctionRef<std::string()> what) REQUIRES(mutex_);
  bool is_cancelled(Change change) const {
    return change != Change::output &&
           state_ >= (change == Change::tree ? State::commits_only : State::stopped);
  }
  void advance_to(State state) EXCLUDES(mutex_);
  void wake_all() REQUIRES(mutex_);

  const QuorumOptions options_;
  std::atomic<std::size_t> waiting_{0};
  std::atomic<bool> has_failed_{false};
  Mutex mutex_{"Quorum"};
  std::unordered_map<std::string, Holdings> databases_ GUARDED_BY(mutex_);  ///< entries are never erased
  Holdings manifest_ GUARDED_BY(mutex_);  ///< its busy_until applies to every database too
  std::optional<Duration> tree_limit_ GUARDED_BY(mutex_);
  MonotonicTime output_ends_ GUARDED_BY(mutex_) = MonotonicTime::max();
  std::atomic<State> state_{State::running};  ///< changes under mutex_
};

}  // namespace sluice::replication
