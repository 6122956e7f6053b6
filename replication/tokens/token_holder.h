// A node's side of the write tokens: fetches them for its clients, and decides when to return them (decision
// 0023). The primary has a TokenHolder too, so that its clients wait in the same queue as the replicas.
#pragma once

#include <functional>
#include <map>
#include <optional>

#include "base/function_ref.h"
#include "base/latency_histogram.h"
#include "base/mutex.h"
#include "base/scheduler.h"
#include "base/watermark.h"
#include "replication/tokens/forwarding_peer.h"

namespace sluice::replication {

struct TokenHolderOptions {
  /// The position that clients see; Pos{} if the database does not exist. Called with a lock held, so it must
  /// not block.
  std::function<Pos(const std::string& name)> position;
  /// Called when a pinned token is lost or revoked. Same rules.
  std::function<void(const std::string& name)> on_unpinned = [](const std::string&) {};
  /// A lock request waits no longer, because it stalls the readers of the same process.
  Duration max_wait = std::chrono::milliseconds(500);
  /// How long a recalled token waits for SQLite's next attempt. Its busy handler sleeps up to 100 ms.
  Duration retry_wait = std::chrono::milliseconds(120);
  /// Passing the token on costs more than a commit. A recalled token therefore waits `next_transaction_wait`
  /// for another transaction, until `slice` has passed since the first or `slice_transactions` have run. The
  /// count keeps the primary, whose commits are faster, from making most of the commits.
  Duration slice = std::chrono::milliseconds(20);
  unsigned slice_transactions = 6;
  Duration next_transaction_wait = std::chrono::milliseconds(1);
  Duration expected_wait = std::chrono::milliseconds(20);  ///< see expect_transaction()
  Duration idle = std::chrono::seconds(1);                 ///< an unused token is returned after this time
  Duration commit_timeout = std::chrono::seconds(30);      ///< without progress; extended for large commits
  /// Receives a watermark that covers a commit, before commit() returns. Optional; same rules as `position`.
  std::function<void(Watermark)> on_committed{};
  /// Runs before a commit is sent, which its error prevents. Optional; it may block.
  std::function<Result<void>()> before_commit{};
  /// While this is true, the node has no tokens, because it could not finish a transaction. Optional; same
  /// rules as `position`.
  std::function<bool()> has_broken_disk{};
};

/// Lets one client at a time use a database's token, from begin_transaction() to end_transaction(). A recall
/// takes effect only between two transactions. Thread-safe.
class TokenHolder final : public ForwardingHandler {
 public:
  explicit TokenHolder(TokenHolderOptions options);

  /// Fetches the token, waits until this node has caught up, and begins a transaction. Returns the primary's
  /// epoch. Gives up `max_wait` after the token's request, which then stays in the queue. Errc::busy if
  /// another client is writing, or has written what this node lacks. Errc::unavailable if there is no
  /// primary, or it is silent, stepping down or restarting. Errc::read_only if it refuses for another reason.
  /// The wait also ends with Errc::busy once `is_in_the_way`, which is polled and must not block, returns
  /// true: the client holds a lock that another node's commit needs.
  Result<Epoch> begin_transaction(const std::string& name, const std::function<bool()>& is_in_the_way = {})
      EXCLUDES(mutex_);
  /// Like begin_transaction(), but returns false instead of waiting.
  bool try_begin_transaction(const std::string& name) EXCLUDES(mutex_);
  /// Keeps the token for a client that is about to begin. Returns false if it is not here. With `may_block`,
  /// it is fetched first, as for begin_transaction().
  bool expect_transaction(const std::string& name, bool may_block) EXCLUDES(mutex_);
  void end_transaction(const std::string& name) EXCLUDES(mutex_);
  /// During a transaction: returns the primary's position once it has committed `image`. Any error ends the
  /// token, and leaves the outcome unknown.
  Result<Pos> commit(const std::string& name, const storage::CommitImage& image,
                     const std::optional<storage::NewDatabase>& creation) EXCLUDES(mutex_);
  /// During a transaction: waits until `done` holds. Errors as for commit(). `done` is called like
  /// TokenHolderOptions::position, and again after each notify(). `bytes`, the commit's size, extends the
  /// timeout.
  Result<void> await(const std::string& name, std::uint64_t bytes, FunctionRef<bool()> done) EXCLUDES(mutex_);
  /// During a transaction: returns the token at once, so that the node catches up before the next one.
  void abandon(const std::string& name) EXCLUDES(mutex_);
  /// Announces that the database's position may have changed, or that more of a commit has arrived.
  void notify(const std::string& name) EXCLUDES(mutex_);

  /// Fetches the token and ignores recalls until unpin(). Errors as for begin_transaction().
  Result<Epoch> pin(const std::string& name, MonotonicTime deadline) EXCLUDES(mutex_);
  bool is_pinned(const std::string& name) const EXCLUDES(mutex_);
  void unpin(const std::string& name) EXCLUDES(mutex_);
  /// Returns the token now, unless a transaction or a halt is using it, and asks the primary to close its
  /// files.
  void release_if_unused(const std::string& name) EXCLUDES(mutex_);
  /// Gives up all tokens and requests at once. Commits in progress fail.
  void release_all() EXCLUDES(mutex_);

  bool has_token(const std::string& name) const EXCLUDES(mutex_);
  /// The databases whose tokens are here.
  std::vector<std::string> held() const EXCLUDES(mutex_);
  /// From a request to its grant.
  LatencyCounts wait_latency() const { return wait_latency_.counts(); }
  LatencyCounts commit_latency() const { return commit_latency_.counts(); }

  void connected(const PeerPtr& peer) override EXCLUDES(mutex_);
  void received(const PeerPtr& peer, const Message& message, ByteView payload) override EXCLUDES(mutex_);
  void disconnected(const PeerPtr& peer) override EXCLUDES(mutex_);

 private:
  enum class State {
    requested,
    catching_up,  ///< granted, but this node is not at Token::start yet
    held,
    ended,
  };
  struct Token {
    std::string name;
    std::uint64_t serial = 0;
    State state = State::requested;
    MonotonicTime requested_at{};
    Pos start{};
    bool queued = false;  ///< behind another writer
    bool recalled = false;
    bool pinned = false;
    bool closes = false;         ///< see TokenFrame::closes
    MonotonicTime keep_until{};  ///< despite a recall
    MonotonicTime idle_at{};
    MonotonicTime pin_waits_until{};  ///< pin() is waiting for this node to catch up
    std::optional<MonotonicTime> slice_ends{};
    unsigned transactions = 0;       ///< excludes those with an outdated snapshot
    MonotonicTime progressed_at{};   ///< the last Step::received or notify()
    std::size_t unanswered = 0;      ///< CommitFrames
    std::optional<Pos> committed{};  ///< the reply to the current commit
    Error why_ended{};
    CondVar changed{};
  };
  using TokenPtr = std::shared_ptr<Token>;
  struct Transaction {
    TokenPtr token;
    bool outdated = false;  ///< the client's snapshot is older than the lock, so SQLite will try again
  };

  Result<TokenPtr> fetch(const std::string& name, std::optional<MonotonicTime> deadline,
                         const std::function<bool()>& is_in_the_way = {}) REQUIRES(mutex_);
  bool try_mark_held(Token& token) REQUIRES(mutex_);
  void start_transaction(const TokenPtr& token, bool outdated) REQUIRES(mutex_);
  Result<TokenPtr> token_of_transaction(const std::string& name) const REQUIRES(mutex_);
  Result<void> wait_for(Token& token, std::uint64_t bytes, FunctionRef<bool()> done) REQUIRES(mutex_);
  Result<void> send_pieces(Token& token, const storage::CommitImage& image,
                           const std::optional<storage::NewDatabase>& creation) EXCLUDES(mutex_);
  void handle(Token& token, const TokenFrame& frame) REQUIRES(mutex_);
  void send_keepalive(const std::string& name) EXCLUDES(mutex_);
  void release_when_due(const std::string& name) REQUIRES(mutex_);
  void release(Token& token, Error why) REQUIRES(mutex_);
  void end(Token& token, Error why) REQUIRES(mutex_);
  void remove_pin(Token& token) REQUIRES(mutex_);

  const TokenHolderOptions options_;
  LatencyHistogram wait_latency_;
  LatencyHistogram commit_latency_;
  mutable Mutex mutex_{"TokenHolder"};
  PeerPtr primary_ GUARDED_BY(mutex_);
  std::uint64_t last_serial_ GUARDED_BY(mutex_) = 0;
  std::map<std::string, TokenPtr> tokens_ GUARDED_BY(mutex_);  ///< none has ended
  /// A transaction can outlast its token.
  std::map<std::string, Transaction> transactions_ GUARDED_BY(mutex_);
  // Last, because their threads use the others.
  Scheduler timer_;
  Scheduler keepalive_timer_{"token-alive", 1, [this](const std::string& name) { send_keepalive(name); }};
};

}  // namespace sluice::replication
