#include "replication/tokens/token_queue.h"

#include <algorithm>
#include <thread>

#include "base/check.h"
#include "base/log.h"

namespace sluice::replication {
namespace {

/// One attempt to take SQLite's locks. In rollback mode, it blocks new readers.
constexpr auto kLockAttempt = std::chrono::milliseconds(100);
constexpr const char* kSteppingDown = "it is stepping down or restarting";
constexpr const char* kSilent = "this node was silent for too long";
constexpr const char* kOverloaded = "too many databases are being written; try again";

TokenFrame refusal(const std::string& name, std::uint64_t serial, const std::string& reason) {
  TokenFrame frame{TokenFrame::Step::refused, name, serial, {}, reason};
  frame.temporary = reason == kSteppingDown || reason == kSilent;
  return frame;
}

}  // namespace

TokenQueue::TokenQueue(storage::Store& store, TokenQueueOptions options)
    : store_(store), options_(std::move(options)) {}

TokenQueue::~TokenQueue() {
  stop();
}

// ---- frames ----

void TokenQueue::received(const PeerPtr& peer, const Message& message, ByteView payload) {
  MutexLock lock(mutex_);
  const auto* frame = std::get_if<TokenFrame>(&message);
  if (frame == nullptr)  // a large commit, or a file before it, can delay the keepalives
    for (auto& [name, token] : tokens_)
      if (token.holder && token.holder->peer == peer) token.silence = {};
  if (const auto* piece = std::get_if<CommitFrame>(&message))
    return receive_piece({peer, piece->serial}, *piece, payload);
  if (frame == nullptr) return;
  if (frame->step == TokenFrame::Step::request) return request({peer, frame->serial}, frame->name);
  const auto it = tokens_.find(frame->name);
  if (it == tokens_.end()) return;
  if (it->second.holder == Claim{peer, frame->serial}) it->second.silence = {};
  if (frame->step != TokenFrame::Step::release) return;
  withdraw(it->second, peer);
  if (frame->closes) it->second.close_at = monotonic_now();
  advance(it->second);
}

void TokenQueue::disconnected(const PeerPtr& peer) {
  MutexLock lock(mutex_);
  for (auto it = tokens_.begin(); it != tokens_.end();) {
    Token& token = (it++)->second;  // advance() may remove it
    withdraw(token, peer);
    advance(token);
  }
}

void TokenQueue::timer_due(const std::string& name) {
  MutexLock lock(mutex_);
  const auto it = tokens_.find(name);
  if (it == tokens_.end()) return;
  Token& token = it->second;
  if (token.committing && token.holder) {
    if (options_.is_replicating(name))
      token.holder->peer->send(TokenFrame{TokenFrame::Step::received, name, token.holder->serial});
    timer_.reschedule(name, deadline_in(options_.report_interval));
  }
  advance(token);
}

// Counts the checks instead of reading the clock, so that a pause of this node is not the holder's silence.
// Taking the token is safe at any time, because its later commits are ignored.
void TokenQueue::check_holder(const std::string& name) {
  MutexLock lock(mutex_);
  const auto it = tokens_.find(name);
  if (it == tokens_.end() || !is_replica(it->second.holder) || it->second.waiting.empty()) return;
  Token& token = it->second;
  token.silence = token.committing ? Duration() : token.silence + kKeepaliveInterval;
  if (token.silence >= options_.loss_timeout) {
    const Claim silent = token.holder.value_or(Claim{});
    LOG_WARN("{}: taking the write token from {}, which does not answer", name, silent.peer->name());
    refuse(token, silent, kSilent);
  }
  advance(token);
}

void TokenQueue::request(const Claim& claim, const std::string& name) {
  if (state_ >= State::draining || memory_.is_exhausted()) {
    const char* reason = state_ >= State::draining ? kSteppingDown : kOverloaded;
    return claim.peer->send(refusal(name, claim.serial, reason));
  }
  const auto [entry, is_new] = tokens_.try_emplace(name);
  Token& token = entry->second;
  if (is_new) {
    token.name = name;  // only once, because its task reads it without the mutex
    token.memory = memory_.charge(4096 + 2 * name.size());
  }
  withdraw(token, claim.peer);
  token.waiting.push_back({claim});
  advance(token);
}

void TokenQueue::receive_piece(const Claim& claim, const CommitFrame& frame, ByteView payload) {
  const auto it = tokens_.find(frame.name);
  if (it == tokens_.end() || it->second.holder != claim) return;  // its sender has been refused already
  Token& token = it->second;
  if (token.pieces.size() >= kCommitWindow) {
    refuse(token, claim, "the replica sent a commit faster than the protocol allows");
  } else if (memory_.is_exhausted()) {
    refuse(token, claim, kOverloaded);
  } else {
    token.pieces.push_back(
        {frame, Bytes(payload.begin(), payload.end()), memory_.charge(2048 + payload.size())});
  }
  advance(token);
}

void TokenQueue::withdraw(Token& token, const PeerPtr& peer) {
  std::erase_if(token.waiting, [&peer](const Waiter& waiter) { return waiter.claim.peer == peer; });
  if (!token.holder || token.holder->peer != peer) return;
  if (is_replica(token.holder) && options_.local != nullptr) {
    token.close_at = deadline_in(std::chrono::milliseconds(options_.keep_open_ms));
    timer_.reschedule(token.name, deadline_in(std::chrono::milliseconds(options_.keep_open_ms)));
  }
  token.holder.reset();
  token.pieces.clear();
  changed_.notify_all();
}

// Always sends the refusal. Withdraws the claim only if it still holds or awaits the token.
void TokenQueue::refuse(Token& token, Claim claim, const std::string& reason) {
  claim.peer->send(refusal(token.name, claim.serial, reason));
  const auto is_claim = [&claim](const Waiter& waiter) { return waiter.claim == claim; };
  if (token.holder == claim || std::ranges::any_of(token.waiting, is_claim)) withdraw(token, claim.peer);
}

// ---- the task of a token ----

// Call after each change of a token. May remove it.
void TokenQueue::advance(Token& token) {
  if (token.holder && !token.recalled && (!token.waiting.empty() || options_.local == nullptr)) {
    token.recalled = true;
    token.holder->peer->send(TokenFrame{TokenFrame::Step::recall, token.name, token.holder->serial});
  }
  if (is_replica(token.holder) && !token.waiting.empty())
    silence_timer_.schedule(token.name, deadline_in(kKeepaliveInterval));
  for (Waiter& waiter : token.waiting) {
    if ((token.holder || waiter.is_locked_out) && !std::exchange(waiter.knows_of_writer, true))
      waiter.claim.peer->send(TokenFrame{.step = TokenFrame::Step::received,
                                         .name = token.name,
                                         .serial = waiter.claim.serial,
                                         .queued = true});
  }
  if (token.working) return;
  if (next_work(token) != nullptr) {
    token.working = true;
    pool_.post([this, &token] { work(token); });
  } else if (!token.holder && token.waiting.empty() && token.writer == nullptr) {
    tokens_.erase(tokens_.find(token.name));
  }
  changed_.notify_all();
}

// In order of priority: commit the holder's pieces; grant to a replica, keeping SQLite's locks; close an idle
// writer; unlock; grant to the local clients, which need the locks free.
TokenQueue::Work TokenQueue::next_work(const Token& token) const {
  if (is_replica(token.holder)) return token.pieces.empty() ? nullptr : &TokenQueue::commit_piece;
  const bool can_grant = state_ == State::granting && !token.holder && !token.waiting.empty();
  if (can_grant && is_replica(token.waiting.front().claim)) return &TokenQueue::grant_to_replica;
  if (token.writer != nullptr && (state_ >= State::draining || monotonic_now() >= token.close_at))
    return &TokenQueue::close_writer;
  if (token.locked) return &TokenQueue::unlock_writer;
  return can_grant ? &TokenQueue::grant_locally : nullptr;
}

void TokenQueue::work(Token& token) NO_THREAD_SAFETY_ANALYSIS {  // it cannot check calls through a pointer
  MutexLock lock(mutex_);
  CHECK(token.working);
  while (const Work next = next_work(token)) {
    (this->*next)(token);
    advance(token);
  }
  token.working = false;
  advance(token);
}

void TokenQueue::unlocked(FunctionRef<void()> blocking) {
  mutex_.unlock();
  blocking();
  mutex_.lock();
}

void TokenQueue::grant_to_replica(Token& token) {
  const Claim claim = token.waiting.front().claim;
  if (token.writer == nullptr) token.writer = options_.make_writer(token.name);
  Result<Pos> pos = Pos{};
  bool busy = false;
  unlocked([&, writer = token.writer] {
    const MonotonicTime deadline = deadline_in(kLockAttempt);
    pos = writer->lock(deadline);
    busy = pos.has_error() && (pos.error().code == Errc::busy || pos.error().code == Errc::deadline);
    if (busy) std::this_thread::sleep_until(std::min(deadline, deadline_in(kLockAttempt / 10)));
  });
  token.locked = pos.has_value();
  if (token.waiting.empty() || token.waiting.front().claim != claim) return;
  if (pos.has_value()) return grant(token, *pos);
  Waiter waiter = token.waiting.front();
  if (!waiter.blocked_since) waiter.blocked_since = monotonic_now();
  waiter.is_locked_out |= pos.error().code == Errc::busy;
  if (!busy || monotonic_now() - *waiter.blocked_since >= options_.lock_timeout)
    return refuse(token, claim, pos.error().message);
  // A local client holds SQLite's lock and may be waiting for the token. Move the replica behind it.
  token.waiting.pop_front();
  token.waiting.push_back(std::move(waiter));
}

void TokenQueue::grant_locally(Token& token) {
  grant(token, std::nullopt);
}

void TokenQueue::grant(Token& token, std::optional<Pos> pos) {
  CHECK(state_ == State::granting);  // I6
  CHECK(!token.holder && token.pieces.empty());
  const Claim claim = token.waiting.front().claim;
  CHECK(token.locked == is_replica(claim));  // local clients take SQLite's locks themselves
  token.waiting.pop_front();
  token.holder = claim;
  token.recalled = false;
  token.silence = {};
  token.commit.reset();
  claim.peer->send(TokenFrame{TokenFrame::Step::grant, token.name, claim.serial, pos});
}

void TokenQueue::commit_piece(Token& token) {
  CHECK(is_replica(token.holder) && token.locked);
  const Claim claim = token.holder.value_or(Claim{});
  const Piece piece = std::move(token.pieces.front());
  token.pieces.pop_front();
  token.committing = piece.frame.last;
  if (token.committing) timer_.reschedule(token.name, deadline_in(options_.report_interval));
  Result<Pos> pos = Pos{};
  Watermark watermark;
  unlocked([&, writer = token.writer] {
    if (!token.commit) token.commit.emplace(Commit{{store_, token.name}});
    storage::CommitImage& image = token.commit->image;
    if (const Result<void> added = image.append(piece.payload); added.has_error()) pos = added.error();
    // An image that exceeds kMaxPayload is in a file.
    token.commit->memory = memory_.charge(std::min<std::size_t>(image.size(), kMaxPayload));
    if (pos.has_value() && piece.frame.last) pos = writer->commit(image, piece.frame.creation);
    if (pos.has_value() && piece.frame.last && options_.issue_watermark)
      watermark = options_.issue_watermark();
  });
  token.committing = false;  // a later report would pass for the answer to a piece of the next commit
  if (pos.has_error()) {
    LOG_WARN("{}: a commit from {} failed: {}", token.name, claim.peer->name(), pos.error().message);
    refuse(token, claim, pos.error().message);
    token.has_failed = true;
    return close_writer(token);
  }
  const auto step = piece.frame.last ? TokenFrame::Step::committed : TokenFrame::Step::received;
  claim.peer->send(TokenFrame{step, token.name, claim.serial, *pos, {}, watermark.time_us});
  if (!piece.frame.last) return;
  unlocked([&, writer = token.writer] {
    token.commit.reset();
    writer->checkpoint_if_due();
  });
}

void TokenQueue::unlock_writer(Token& token) {
  CHECK(!is_replica(token.holder));
  unlocked([writer = token.writer] { writer->unlock(); });
  token.locked = false;
}

void TokenQueue::close_writer(Token& token) {
  auto writer = std::exchange(token.writer, nullptr);
  // As SQLite's last connection does, it leaves a complete file. A waiting writer or a handoff comes first.
  const bool is_idle = options_.local != nullptr && state_ == State::granting && !token.holder &&
                       token.waiting.empty() && !token.has_failed;
  token.has_failed = false;
  unlocked([&] {
    if (is_idle) writer->checkpoint_before_close();
    writer.reset();
    token.commit.reset();
  });
  token.locked = false;
}

// ---- starting and stopping ----

void TokenQueue::start() {
  MutexLock lock(mutex_);
  if (state_ != State::paused) return;
  state_ = State::granting;
  for (auto it = tokens_.begin(); it != tokens_.end();) advance((it++)->second);
}

bool TokenQueue::drain(FunctionRef<MonotonicTime()> deadline) {
  constexpr auto kDeadlineCheck = std::chrono::milliseconds(20);  // another thread may shorten it
  MutexLock lock(mutex_);
  state_ = std::max(state_, State::draining);
  for (auto it = tokens_.begin(); it != tokens_.end();) {
    Token& token = (it++)->second;
    while (!token.waiting.empty()) refuse(token, token.waiting.front().claim, kSteppingDown);
    if (token.holder)
      token.holder->peer->send(TokenFrame{TokenFrame::Step::revoke, token.name, token.holder->serial});
    advance(token);
  }
  const auto is_open = [](const auto& entry) {
    return entry.second.writer != nullptr || entry.second.working;
  };
  while (std::ranges::any_of(tokens_, is_open) && monotonic_now() < deadline())
    changed_.wait_until(mutex_, std::min(deadline(), deadline_in(kDeadlineCheck)));
  return std::ranges::none_of(tokens_, [](const auto& entry) { return entry.second.working; });
}

void TokenQueue::refuse_all() {
  std::vector<std::shared_ptr<storage::ForwardedWriter>> writers;
  {
    MutexLock lock(mutex_);
    state_ = State::ended;
    for (auto it = tokens_.begin(); it != tokens_.end();) {
      Token& token = (it++)->second;
      if (token.writer != nullptr) writers.push_back(token.writer);
      while (!token.waiting.empty()) refuse(token, token.waiting.front().claim, kSteppingDown);
      if (token.holder) refuse(token, *token.holder, kSteppingDown);
      advance(token);
    }
  }
  for (const auto& writer : writers) writer->refuse_commits();
}

void TokenQueue::stop() {
  refuse_all();
  timer_.join();
  silence_timer_.join();
  MutexLock lock(mutex_);
  while (!tokens_.empty()) changed_.wait(mutex_);  // every task has a deadline, or waits only for the disk
}

std::vector<TokenStatus> TokenQueue::status() const {
  MutexLock lock(mutex_);
  std::vector<TokenStatus> all;
  for (const auto& [name, token] : tokens_) {
    if (!token.holder && token.waiting.empty()) continue;
    TokenStatus& one =
        all.emplace_back(TokenStatus{name, token.holder ? token.holder->peer->name() : "", {}});
    for (const Waiter& waiter : token.waiting) one.waiting.push_back(waiter.claim.peer->name());
  }
  return all;
}

}  // namespace sluice::replication
