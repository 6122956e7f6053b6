// The primary's side of the write tokens: grants each database's token in the order of the requests, and
// commits the holder's transactions (decision 0023).
#pragma once

#include <deque>
#include <functional>
#include <map>
#include <optional>

#include "base/mutex.h"
#include "base/scheduler.h"
#include "base/thread_pool.h"
#include "base/watermark.h"
#include "replication/memory_budget.h"
#include "replication/tokens/forwarding_peer.h"
#include "storage/forwarded_commits/forwarded_writer.h"

namespace sluice::replication {

struct TokenQueueOptions {
  std::function<std::unique_ptr<storage::ForwardedWriter>(const std::string& name)> make_writer;
  /// The peer that stands for the primary's own clients. It gets the token without SQLite's locks. If it is
  /// nullptr, those clients cannot ask for the token, so every grant is recalled at once.
  PeerPtr local{};
  int keep_open_ms = 1000;  ///< a writer stays open this long after a replica's token, if there is a `local`
  Duration lock_timeout = std::chrono::seconds(10);  ///< a request is refused if SQLite's locks stay busy
  /// A replica that is silent for this long loses a token for which another node waits.
  Duration loss_timeout = std::chrono::milliseconds(1250);
  /// True while members receive the database's last commit at a pace that extends the wait for its quorum.
  /// Called with a lock held, so it must not block.
  std::function<bool(const std::string& name)> is_replicating = [](const std::string&) { return false; };
  Duration report_interval = std::chrono::seconds(1);  ///< at which the committing replica learns of that
  /// Returns a watermark that covers all commits so far. Empty if the node has no proxy.
  std::function<Watermark()> issue_watermark{};
};

struct TokenStatus {
  std::string database;
  std::string holder;  ///< host name; empty between two holders
  std::vector<std::string> waiting;
};

/// Thread-safe.
class TokenQueue final : public ForwardingHandler {
 public:
  TokenQueue(storage::Store& store, TokenQueueOptions options);
  ~TokenQueue() override;

  /// Requests wait until this call.
  void start() EXCLUDES(mutex_);
  /// Stops granting and revokes the tokens. Waits until the replicas have returned them, or until `deadline`
  /// returns a time that has passed. Returns false if a commit is still in progress then.
  bool drain(FunctionRef<MonotonicTime()> deadline) EXCLUDES(mutex_);
  /// I6: takes the tokens away, and refuses every commit that has not passed its point of no return.
  void refuse_all() EXCLUDES(mutex_);
  /// Calls refuse_all(), and waits until all files are closed.
  void stop() EXCLUDES(mutex_);

  std::vector<TokenStatus> status() const EXCLUDES(mutex_);

  void received(const PeerPtr& peer, const Message& message, ByteView payload) override EXCLUDES(mutex_);
  void disconnected(const PeerPtr& peer) override EXCLUDES(mutex_);

 private:
  enum class State { paused, granting, draining, ended };
  struct Claim {
    PeerPtr peer;
    std::uint64_t serial = 0;
    bool operator==(const Claim&) const = default;
  };
  struct Waiter {
    Claim claim;
    bool is_locked_out = false;                    ///< by a lock of a client that has no token
    std::optional<MonotonicTime> blocked_since{};  ///< by such a lock, or by the wait for a quorum
    bool knows_of_writer = false;                  ///< it has been sent TokenFrame::queued
  };
  struct Piece {
    CommitFrame frame;
    Bytes payload;
    MemoryBudget::Charge memory;
  };
  /// The pieces that have arrived of one commit.
  struct Commit {
    storage::CommitImage image;
    MemoryBudget::Charge memory{};
  };
  /// One database's token. At most one task works on it at a time, and only that task blocks.
  struct Token {
    std::string name;
    MemoryBudget::Charge memory{};
    std::optional<Claim> holder{};
    bool recalled = false;
    Duration silence{};  ///< of the recalled holder, counted by check_holder()
    std::deque<Waiter> waiting{};
    std::deque<Piece> pieces{};  ///< from the holder
    bool working = false;
    bool committing = false;  ///< the task has all pieces of the holder's commit, and has not answered
    MonotonicTime close_at{};
    std::shared_ptr<storage::ForwardedWriter> writer{};
    // Only for the task.
    bool locked = false;
    bool has_failed = false;  ///< the writer must only be destroyed
    std::optional<Commit> commit{};
  };

  void timer_due(const std::string& name) EXCLUDES(mutex_);
  void check_holder(const std::string& name) EXCLUDES(mutex_);
  void request(const Claim& claim, const std::string& name) REQUIRES(mutex_);
  void receive_piece(const Claim& claim, const CommitFrame& frame, ByteView payload) REQUIRES(mutex_);
  void withdraw(Token& token, const PeerPtr& peer) REQUIRES(mutex_);
  void refuse(Token& token, Claim claim, const std::string& reason) REQUIRES(mutex_);
  bool is_replica(const std::optional<Claim>& claim) const { return claim && claim->peer != options_.local; }
  void advance(Token& token) REQUIRES(mutex_);

  using Work = void (TokenQueue::*)(Token&);
  Work next_work(const Token& token) const REQUIRES(mutex_);
  void work(Token& token) EXCLUDES(mutex_);
  // Each releases the mutex while it blocks.
  void commit_piece(Token& token) REQUIRES(mutex_);
  void grant_to_replica(Token& token) REQUIRES(mutex_);
  void grant_locally(Token& token) REQUIRES(mutex_);
  void unlock_writer(Token& token) REQUIRES(mutex_);
  void close_writer(Token& token) REQUIRES(mutex_);
  void grant(Token& token, std::optional<Pos> pos) REQUIRES(mutex_);
  void unlocked(FunctionRef<void()> blocking) REQUIRES(mutex_);

  storage::Store& store_;
  const TokenQueueOptions options_;
  MemoryBudget memory_{256u << 20};  ///< for the tokens and the commits in progress
  mutable Mutex mutex_{"TokenQueue"};
  CondVar changed_;
  State state_ GUARDED_BY(mutex_) = State::paused;
  std::map<std::string, Token> tokens_ GUARDED_BY(mutex_);
  ThreadPool pool_{"token", 32};  ///< one thread for each database that is committing
  Scheduler timer_{"token-close", 1, [this](const std::string& name) { timer_due(name); }};
  Scheduler silence_timer_{"token-check", 1, [this](const std::string& name) { check_holder(name); }};
};

}  // namespace sluice::replication
