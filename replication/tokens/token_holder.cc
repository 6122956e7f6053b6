#include "replication/tokens/token_holder.h"

#include <algorithm>

#include "base/check.h"

namespace sluice::replication {
namespace {

using Step = TokenFrame::Step;

Error other_client_writes(const std::string& name) {
  return make_error(Errc::busy, name + ": another client of this node is writing");
}

Error broken_disk() {
  return make_error(Errc::unavailable, "this node's disk has failed or hangs");
}

}  // namespace

TokenHolder::TokenHolder(TokenHolderOptions options)
    : options_(std::move(options)), timer_("token-idle", 1, [this](const std::string& name) {
        MutexLock lock(mutex_);
        release_when_due(name);
      }) {}

// ---- transactions ----

Result<Epoch> TokenHolder::begin_transaction(const std::string& name,
                                             const std::function<bool()>& is_in_the_way) {
  MutexLock lock(mutex_);
  if (transactions_.contains(name)) return other_client_writes(name);
  const Pos snapshot = options_.position(name);
  TRY_ASSIGN(const TokenPtr token, fetch(name, std::nullopt, is_in_the_way));
  if (transactions_.contains(name)) return other_client_writes(name);
  start_transaction(token, options_.position(name) != snapshot);
  return primary_->epoch();
}

bool TokenHolder::try_begin_transaction(const std::string& name) {
  MutexLock lock(mutex_);
  const auto it = tokens_.find(name);
  if (it == tokens_.end() || transactions_.contains(name) || !try_mark_held(*it->second)) return false;
  start_transaction(it->second, false);
  return true;
}

bool TokenHolder::expect_transaction(const std::string& name, bool may_block) {
  MutexLock lock(mutex_);
  if (may_block) ignore_error(fetch(name, std::nullopt), "the transaction fetches it again");
  const auto it = tokens_.find(name);
  if (it == tokens_.end() || !try_mark_held(*it->second)) return false;
  it->second->keep_until = std::max(it->second->keep_until, deadline_in(options_.expected_wait));
  return true;
}

// Only pin() passes a deadline. The default counts from the token's request: SQLite's busy timeout counts
// only its own sleeps, so a wait in every retry would multiply that timeout.
Result<TokenHolder::TokenPtr> TokenHolder::fetch(const std::string& name,
                                                 std::optional<MonotonicTime> deadline,
                                                 const std::function<bool()>& is_in_the_way) {
  constexpr auto kPollInterval = std::chrono::milliseconds(1);
  if (primary_ == nullptr) return make_error(Errc::unavailable, "this node is not connected to a primary");
  if (options_.has_broken_disk && options_.has_broken_disk()) return broken_disk();
  TokenPtr& entry = tokens_[name];
  if (entry == nullptr) {
    entry = std::make_shared<Token>();
    entry->name = name;
    entry->serial = ++last_serial_;
    entry->requested_at = monotonic_now();
    primary_->send(TokenFrame{Step::request, name, entry->serial});
    keepalive_timer_.schedule(name, deadline_in(kKeepaliveInterval));
  }
  TokenPtr token = entry;
  if (deadline) token->pin_waits_until = *deadline;
  while (!try_mark_held(*token)) {
    if (token->state == State::ended) return token->why_ended;
    const MonotonicTime until = deadline.value_or(token->requested_at + options_.max_wait);
    if (is_in_the_way && is_in_the_way())
      return make_error(Errc::busy, name + ": another node's commit is waiting");
    if (monotonic_now() >= until) {
      if (!deadline && token->state == State::requested && !token->queued)
        return make_error(Errc::unavailable, "the primary has not answered the request for the write token");
      if (!deadline && token->state == State::catching_up && options_.position(name) == Pos{})
        return make_error(Errc::unavailable, "this node does not have the database yet");
      return make_error(Errc::busy, token->state == State::requested
                                        ? name + ": another node is writing or has halted it"
                                        : name + ": this node has not caught up with the primary");
    }
    token->changed.wait_until(mutex_, is_in_the_way ? deadline_in(kPollInterval) : until);
  }
  return token;
}

bool TokenHolder::try_mark_held(Token& token) {
  if (token.state == State::catching_up && options_.position(token.name) == token.start)
    token.state = State::held;
  return token.state == State::held;
}

void TokenHolder::start_transaction(const TokenPtr& token, bool outdated) {
  if (!token->slice_ends) token->slice_ends = deadline_in(options_.slice);
  CHECK(token->state == State::held);
  CHECK(transactions_.emplace(token->name, Transaction{token, outdated}).second);
}

void TokenHolder::end_transaction(const std::string& name) {
  MutexLock lock(mutex_);
  const auto transaction = transactions_.extract(name);
  if (transaction.empty()) return;
  Token& token = *transaction.mapped().token;
  const MonotonicTime now = monotonic_now();
  token.idle_at = now + options_.idle;
  token.keep_until = now;
  if (transaction.mapped().outdated) {
    token.keep_until += options_.retry_wait;
  } else if (++token.transactions < options_.slice_transactions && now < token.slice_ends) {
    token.keep_until += options_.next_transaction_wait;
  }
  release_when_due(name);
}

void TokenHolder::notify(const std::string& name) {
  MutexLock lock(mutex_);
  const auto it = tokens_.find(name);
  if (it == tokens_.end()) return;
  it->second->progressed_at = monotonic_now();
  it->second->changed.notify_all();
}

// ---- commits ----

Result<TokenHolder::TokenPtr> TokenHolder::token_of_transaction(const std::string& name) const {
  const auto it = transactions_.find(name);
  if (it == transactions_.end())
    return make_error(Errc::read_only, "this node no longer has the write token");
  return it->second.token;
}

Result<Pos> TokenHolder::commit(const std::string& name, const storage::CommitImage& image,
                                const std::optional<storage::NewDatabase>& creation) {
  const LatencyTimer timer(&commit_latency_);
  TokenPtr token;
  {
    MutexLock lock(mutex_);
    TRY_ASSIGN(token, token_of_transaction(name));
    token->committed.reset();
  }
  Result<void> sent = options_.before_commit ? options_.before_commit() : Result<void>();
  if (sent.has_value()) sent = send_pieces(*token, image, creation);
  MutexLock lock(mutex_);
  if (sent.has_error()) {
    release(*token, sent.error());
    return sent.error();
  }
  TRY(wait_for(*token, image.size(), [&token] { return token->committed.has_value(); }));
  return token->committed.value_or(Pos{});
}

Result<void> TokenHolder::send_pieces(Token& token, const storage::CommitImage& image,
                                      const std::optional<storage::NewDatabase>& creation) {
  constexpr std::uint64_t kPieceBytes = 256 << 10;
  const ltx::Source source = image.source();
  Bytes piece;
  for (std::uint64_t offset = 0;; offset += piece.size()) {
    piece.resize(std::min(kPieceBytes, image.size() - offset));
    if (!piece.empty()) TRY(source(offset, piece));
    const bool is_last = offset + piece.size() == image.size();
    MutexLock lock(mutex_);
    TRY(wait_for(token, 0, [&token] { return token.unanswered < kCommitWindow; }));
    if (token.state == State::ended) return token.why_ended;
    CHECK(primary_ != nullptr && token.unanswered < kCommitWindow);
    ++token.unanswered;
    primary_->send(CommitFrame{token.name, token.serial, is_last, creation}, piece);
    if (is_last) return {};
  }
}

Result<void> TokenHolder::await(const std::string& name, std::uint64_t bytes, FunctionRef<bool()> done) {
  MutexLock lock(mutex_);
  TRY_ASSIGN(const TokenPtr token, token_of_transaction(name));
  return wait_for(*token, bytes, done);
}

Result<void> TokenHolder::wait_for(Token& token, std::uint64_t bytes, FunctionRef<bool()> done) {
  constexpr std::uint64_t kSlowestBytesPerMs = 5'000;
  // A node reports no progress while it writes the commit to its disk.
  const Duration limit = options_.commit_timeout + std::chrono::milliseconds(bytes / kSlowestBytesPerMs);
  token.progressed_at = monotonic_now();
  while (!done()) {
    const MonotonicTime deadline = token.progressed_at + limit;
    if (monotonic_now() >= deadline)
      release(token, make_error(Errc::deadline, "the commit made no progress"));
    if (token.state == State::ended) return token.why_ended;
    token.changed.wait_until(mutex_, deadline);
  }
  return {};
}

// ---- pins ----

Result<Epoch> TokenHolder::pin(const std::string& name, MonotonicTime deadline) {
  MutexLock lock(mutex_);
  TRY_ASSIGN(const TokenPtr token, fetch(name, deadline));
  token->pinned = true;
  token->pin_waits_until = {};
  return primary_->epoch();
}

bool TokenHolder::is_pinned(const std::string& name) const {
  MutexLock lock(mutex_);
  const auto it = tokens_.find(name);
  return it != tokens_.end() && it->second->pinned;
}

void TokenHolder::unpin(const std::string& name) {
  MutexLock lock(mutex_);
  const auto it = tokens_.find(name);
  if (it == tokens_.end() || !it->second->pinned) return;
  it->second->pinned = false;
  it->second->keep_until = it->second->idle_at = monotonic_now();
  release_when_due(name);
}

void TokenHolder::remove_pin(Token& token) {
  if (std::exchange(token.pinned, false)) options_.on_unpinned(token.name);
}

// ---- returning tokens ----

void TokenHolder::send_keepalive(const std::string& name) {
  MutexLock lock(mutex_);
  const auto it = tokens_.find(name);
  if (it == tokens_.end()) return;
  const TokenPtr token = it->second;
  if (options_.has_broken_disk && options_.has_broken_disk()) return release(*token, broken_disk());
  primary_->send(TokenFrame{Step::received, name, token->serial});
  keepalive_timer_.schedule(name, deadline_in(kKeepaliveInterval));
}

void TokenHolder::release_when_due(const std::string& name) {
  const auto it = tokens_.find(name);
  if (it == tokens_.end()) return;
  const TokenPtr token = it->second;
  const auto transaction = transactions_.find(name);
  const bool in_use = transaction != transactions_.end() && transaction->second.token == token;
  if (token->state == State::requested || token->pinned || in_use) return;
  const MonotonicTime due = token->recalled ? token->keep_until : token->idle_at;
  const Duration left = std::max(due, token->pin_waits_until) - monotonic_now();
  if (left > Duration::zero()) return timer_.reschedule(name, deadline_in(left));
  release(*token, make_error(Errc::busy, name + ": this node has not caught up with the primary"));
}

void TokenHolder::abandon(const std::string& name) {
  MutexLock lock(mutex_);
  if (const auto token = token_of_transaction(name); token.has_value())
    release(**token, make_error(Errc::busy, name + ": this node has returned the write token"));
}

void TokenHolder::release_if_unused(const std::string& name) {
  MutexLock lock(mutex_);
  const auto it = tokens_.find(name);
  if (it == tokens_.end()) return;
  if (it->second->pinned || transactions_.contains(name)) return;
  it->second->closes = true;
  it->second->keep_until = it->second->idle_at = monotonic_now();
  release_when_due(name);
}

bool TokenHolder::has_token(const std::string& name) const {
  MutexLock lock(mutex_);
  return tokens_.contains(name);
}

void TokenHolder::release_all() {
  MutexLock lock(mutex_);
  for (const auto& [name, token] : std::map(tokens_))
    release(*token, make_error(Errc::unavailable, "the primary is changing, or this node is stopping"));
}

void TokenHolder::release(Token& token, Error why) {
  if (token.state == State::ended) return;
  CHECK(primary_ != nullptr);  // a disconnection ends every token
  primary_->send(
      TokenFrame{.step = Step::release, .name = token.name, .serial = token.serial, .closes = token.closes});
  end(token, std::move(why));
}

// The caller keeps `token` alive.
void TokenHolder::end(Token& token, Error why) {
  CHECK(token.state != State::ended && tokens_.at(token.name).get() == &token);
  token.state = State::ended;
  token.why_ended = std::move(why);
  token.changed.notify_all();
  remove_pin(token);
  tokens_.erase(token.name);
}

std::vector<std::string> TokenHolder::held() const {
  MutexLock lock(mutex_);
  std::vector<std::string> names;
  for (const auto& [name, token] : tokens_)
    if (token->state != State::requested) names.push_back(name);
  return names;
}

// ---- the connection ----

void TokenHolder::connected(const PeerPtr& peer) {
  MutexLock lock(mutex_);
  primary_ = peer;
}

void TokenHolder::disconnected(const PeerPtr& peer) {
  MutexLock lock(mutex_);
  if (peer != primary_) return;
  primary_ = nullptr;
  for (const auto& [name, token] : std::map(tokens_))
    end(*token, make_error(Errc::unavailable, "the connection to the primary has ended"));
}

void TokenHolder::received(const PeerPtr& /*peer*/, const Message& message, ByteView /*payload*/) {
  const auto* frame = std::get_if<TokenFrame>(&message);
  if (frame == nullptr) return;
  MutexLock lock(mutex_);
  const auto it = tokens_.find(frame->name);
  if (it == tokens_.end() || it->second->serial != frame->serial) return;
  const TokenPtr token = it->second;
  handle(*token, *frame);
  token->changed.notify_all();
  release_when_due(frame->name);
}

void TokenHolder::handle(Token& token, const TokenFrame& frame) {
  const MonotonicTime now = monotonic_now();
  switch (frame.step) {
    case Step::grant:
      if (token.state != State::requested) return;
      wait_latency_.observe(now - token.requested_at);
      token.state = frame.pos ? State::catching_up : State::held;
      token.start = frame.pos.value_or(Pos{});
      token.keep_until = now + options_.retry_wait;
      token.idle_at = now + options_.idle;
      return;
    case Step::revoke:
      remove_pin(token);
      token.keep_until = now;
      token.slice_ends = now;
      token.pin_waits_until = {};
      [[fallthrough]];
    case Step::recall:
      token.recalled = true;
      return;
    case Step::committed:
      token.committed = frame.pos.value_or(Pos{});
      if (frame.watermark_us != 0 && options_.on_committed)
        options_.on_committed({primary_->epoch().value(), frame.watermark_us});
      [[fallthrough]];
    case Step::received:
      token.queued |= frame.queued;
      if (token.unanswered > 0) --token.unanswered;
      token.progressed_at = now;
      return;
    case Step::refused:
      return end(token, make_error(frame.temporary ? Errc::unavailable : Errc::read_only,
                                   "the primary refused: " + frame.reason));
    case Step::request:
    case Step::release:
      return;
  }
}

}  // namespace sluice::replication
