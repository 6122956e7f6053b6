// Tests TokenQueue and TokenHolder separately. The test plays the other side.
#include <gmock/gmock.h>

#include <future>

#include "replication/tokens/token_holder.h"
#include "replication/tokens/token_queue.h"
#include "tests/support/temp_dir.h"
#include "tests/support/wait.h"

namespace sluice::replication {
namespace {

using namespace std::chrono_literals;
using TokenStep = TokenFrame::Step;

constexpr const char* kTokenDatabase = "a.db";
constexpr Pos kGrantedPos{Txid(7), Checksum(77)};

/// Keeps the frames that it is sent.
class Mailbox final : public ForwardingPeer {
 public:
  explicit Mailbox(std::string name) : ForwardingPeer(std::move(name), Epoch(3)) {}
  void send(const Message& message, ByteView /*payload*/) override {
    MutexLock lock(mutex_);
    const auto* token = std::get_if<TokenFrame>(&message);
    if (token != nullptr && token->step == TokenStep::received && drops_keepalives) return;
    if (token != nullptr && token->queued)
      ++queued_notices;
    else
      frames_.push_back(message);
  }
  bool empty() {
    MutexLock lock(mutex_);
    return frames_.empty();
  }
  /// Waits for the next frame.
  template <class Frame>
  Frame take() {
    EXPECT_TRUE(test::eventually([this] { return !empty(); }));
    MutexLock lock(mutex_);
    const Frame frame = std::get<Frame>(frames_.at(0));
    frames_.pop_front();
    return frame;
  }
  TokenStep next_step() { return take<TokenFrame>().step; }

  /// Counts the frames with TokenFrame::queued, which take() does not return.
  std::atomic<int> queued_notices{0};
  std::atomic<bool> drops_keepalives{false};

 private:
  Mutex mutex_;
  std::deque<Message> frames_ GUARDED_BY(mutex_);
};

struct WriterState {
  std::atomic<bool> busy{false};
  std::atomic<bool> locked{false};
  std::atomic<bool> fails{false};
  std::atomic<bool> awaits_quorum{false};
  std::atomic<std::uint64_t> committed_bytes{0};
};

class FakeWriter final : public storage::ForwardedWriter {
 public:
  explicit FakeWriter(WriterState& state) : state_(state) {}
  ~FakeWriter() override { state_.locked = false; }
  Result<Pos> lock(MonotonicTime) override {
    if (state_.busy) return make_error(Errc::busy, "a client has the lock");
    state_.locked = true;
    return kGrantedPos;
  }
  void unlock() override { state_.locked = false; }
  Result<Pos> commit(const storage::CommitImage& image, const std::optional<storage::NewDatabase>&) override {
    EXPECT_TRUE(test::eventually([this] { return !state_.awaits_quorum; }));
    if (state_.fails) return make_error(Errc::no_space, "the disk is full");
    state_.committed_bytes += image.size();
    return kGrantedPos;
  }
  bool checkpoint() override { return true; }
  void checkpoint_if_due() override {}
  void refuse_commits() override {}

 private:
  WriterState& state_;
};

class TokenTest : public testing::Test {
 protected:
  std::unique_ptr<storage::Store> open_store() {
    storage::StoreOptions options;
    options.data_dir = directory_.file("data");
    return *storage::Store::open(real_file_system(), system_clock(), options);
  }

  test::TempDir directory_;
  const std::unique_ptr<storage::Store> store_ = open_store();
};

class TokenQueueTest : public TokenTest {
 protected:
  using MailboxPtr = std::shared_ptr<Mailbox>;

  void send(const MailboxPtr& from, TokenStep step, const std::string& name = kTokenDatabase) {
    queue_.received(from, TokenFrame{step, name, 1}, {});
  }
  void send_piece(const MailboxPtr& from, bool last, std::uint64_t serial = 1) {
    queue_.received(from, CommitFrame{kTokenDatabase, serial, last}, Bytes(10));
  }
  void grant_to(const MailboxPtr& peer) {
    queue_.start();
    send(peer, TokenStep::request);
    ASSERT_EQ(peer->next_step(), TokenStep::grant);
  }

  WriterState writer_;
  const MailboxPtr local_ = std::make_shared<Mailbox>("primary");
  const MailboxPtr one_ = std::make_shared<Mailbox>("one");
  const MailboxPtr two_ = std::make_shared<Mailbox>("two");
  TokenQueue queue_{
      *store_,
      {.make_writer = [this](const std::string&) { return std::make_unique<FakeWriter>(writer_); },
       .local = local_,
       .loss_timeout = 1h}};
};

TEST_F(TokenQueueTest, GrantsInTheOrderOfTheRequests) {
  for (const auto& peer : {one_, local_, two_}) send(peer, TokenStep::request);
  EXPECT_THAT(queue_.status().at(0).waiting, testing::ElementsAre("one", "primary", "two"));
  queue_.start();
  for (const auto& peer : {one_, local_, two_, one_}) {
    ASSERT_EQ(peer->next_step(), TokenStep::grant) << peer->name();
    EXPECT_EQ(writer_.locked, peer != local_);
    EXPECT_EQ(peer->next_step(), TokenStep::recall);
    EXPECT_TRUE(one_->empty() && two_->empty() && local_->empty());
    send(peer, TokenStep::request);  // implies a release
  }
}

TEST_F(TokenQueueTest, RefusesRequestsBeyondItsMemoryUntilOthersEnd) {
  for (int i = 0; i < 50'000 && one_->empty(); ++i)
    send(one_, TokenStep::request, std::to_string(i) + std::string(1000, 'a'));
  ASSERT_FALSE(one_->empty());
  EXPECT_EQ(one_->next_step(), TokenStep::refused);
  queue_.disconnected(one_);
  grant_to(two_);
}

TEST_F(TokenQueueTest, DatabasesAreIndependent) {
  grant_to(one_);
  send(two_, TokenStep::request, "b.db");
  EXPECT_EQ(two_->next_step(), TokenStep::grant);
  EXPECT_TRUE(one_->empty());
}

TEST_F(TokenQueueTest, CommitsOnlyCompleteImagesOfTheHolder) {
  grant_to(one_);
  send_piece(two_, true);
  send_piece(one_, true, 2);
  send_piece(one_, false);
  EXPECT_EQ(one_->next_step(), TokenStep::received);
  send(two_, TokenStep::request);
  queue_.disconnected(one_);
  EXPECT_EQ(two_->next_step(), TokenStep::grant);
  send_piece(one_, true);
  send_piece(two_, false);
  send_piece(two_, true);
  EXPECT_EQ(two_->next_step(), TokenStep::received);
  EXPECT_EQ(two_->next_step(), TokenStep::committed);
  EXPECT_EQ(writer_.committed_bytes, 20u);
}

TEST_F(TokenQueueTest, ReportsProgressOnlyWhileMembersReceiveTheCommit) {
  std::atomic<int> asked{0};
  TokenQueueOptions options{[this](const std::string&) { return std::make_unique<FakeWriter>(writer_); },
                            local_};
  options.is_replicating = [&asked](const std::string&) { return ++asked <= 2; };
  options.report_interval = 1ms;
  TokenQueue queue(*store_, std::move(options));
  queue.start();
  queue.received(one_, TokenFrame{TokenStep::request, kTokenDatabase, 1}, {});
  ASSERT_EQ(one_->next_step(), TokenStep::grant);
  writer_.awaits_quorum = true;
  queue.received(one_, CommitFrame{kTokenDatabase, 1, true}, Bytes(10));
  EXPECT_TRUE(test::eventually([&asked] { return asked > 3; }));
  writer_.awaits_quorum = false;
  for (const TokenStep step : {TokenStep::received, TokenStep::received, TokenStep::committed})
    EXPECT_EQ(one_->next_step(), step);
}

TEST_F(TokenQueueTest, FailedCommitEndsTheToken) {
  grant_to(one_);
  writer_.fails = true;
  send_piece(one_, true);
  EXPECT_EQ(one_->take<TokenFrame>().reason, "the disk is full");
  EXPECT_TRUE(test::eventually([this] { return !writer_.locked; }));
}

TEST_F(TokenQueueTest, LocalClientsOvertakeAReplicaThatTheirLocksBlock) {
  writer_.busy = true;
  send(one_, TokenStep::request);
  grant_to(local_);
  writer_.busy = false;
  send(local_, TokenStep::release);
  EXPECT_EQ(one_->next_step(), TokenStep::grant);
}

TEST_F(TokenQueueTest, DrainLetsTheHolderCommitAndRefusesTheOthers) {
  grant_to(one_);
  send(two_, TokenStep::request);
  EXPECT_EQ(one_->next_step(), TokenStep::recall);
  EXPECT_EQ(one_->queued_notices, 0);
  EXPECT_EQ(two_->queued_notices, 1);
  auto drained = std::async([this] { return queue_.drain([] { return deadline_in(1h); }); });
  const auto refusal = two_->take<TokenFrame>();
  EXPECT_TRUE(refusal.step == TokenStep::refused && refusal.temporary);
  EXPECT_EQ(one_->next_step(), TokenStep::revoke);
  send_piece(one_, true);
  EXPECT_EQ(one_->next_step(), TokenStep::committed);
  send(one_, TokenStep::release);
  EXPECT_TRUE(drained.get());
  EXPECT_FALSE(writer_.locked);
}

TEST_F(TokenQueueTest, EndTakesTheTokenFromASilentHolder) {
  grant_to(one_);
  queue_.stop();
  EXPECT_EQ(one_->next_step(), TokenStep::refused);
  send_piece(one_, true);
  EXPECT_FALSE(writer_.locked);
  EXPECT_EQ(writer_.committed_bytes, 0u);
}

class TokenHolderTest : public TokenTest {
 protected:
  /// No timer expires unless a test shortens it.
  void start(const std::function<void(TokenHolderOptions&)>& adjust = [](TokenHolderOptions&) {}) {
    primary_->drops_keepalives = true;
    TokenHolderOptions options{[this](const std::string&) { return caught_up_ ? kGrantedPos : Pos{}; },
                               [this](const std::string&) { ++unpinned_; }};
    options.max_wait = options.retry_wait = options.idle = 1h;
    options.slice = {};
    adjust(options);
    holder_.emplace(std::move(options));
    holder_->connected(primary_);
  }
  void reply(TokenStep step) {
    holder_->received(primary_, TokenFrame{step, kTokenDatabase, serial_, kGrantedPos}, {});
  }
  void grant() {
    serial_ = primary_->take<TokenFrame>().serial;
    reply(TokenStep::grant);
  }
  std::future<Result<Epoch>> begin_later() {
    return std::async([this] { return holder_->begin_transaction(kTokenDatabase); });
  }
  void begin() {
    auto begun = begin_later();
    grant();
    ASSERT_EQ(*begun.get(), Epoch(3));
  }
  std::future<Result<Pos>> commit_later(std::size_t bytes) {
    EXPECT_TRUE(image_.append(Bytes(bytes)).has_value());
    return std::async([this] { return holder_->commit(kTokenDatabase, image_, std::nullopt); });
  }

  std::atomic<bool> caught_up_{true};
  std::atomic<int> unpinned_{0};
  std::uint64_t serial_ = 0;
  storage::CommitImage image_{*store_, kTokenDatabase};
  const std::shared_ptr<Mailbox> primary_ = std::make_shared<Mailbox>("primary");
  std::optional<TokenHolder> holder_;
};

TEST_F(TokenHolderTest, LoneWriterKeepsTheTokenAndARecallWaitsForItsTransaction) {
  start();
  begin();
  EXPECT_EQ(holder_->begin_transaction(kTokenDatabase).error().code, Errc::busy);
  holder_->end_transaction(kTokenDatabase);
  EXPECT_TRUE(holder_->try_begin_transaction(kTokenDatabase));
  reply(TokenStep::recall);
  EXPECT_TRUE(primary_->empty());
  holder_->end_transaction(kTokenDatabase);
  EXPECT_EQ(primary_->next_step(), TokenStep::release);
  EXPECT_FALSE(holder_->try_begin_transaction(kTokenDatabase));
}

TEST_F(TokenHolderTest, RecalledTokenServesALimitedNumberOfTransactions) {
  start([](TokenHolderOptions& options) {
    options.slice = options.next_transaction_wait = 1h;
    options.slice_transactions = 2;
  });
  begin();
  reply(TokenStep::recall);
  holder_->end_transaction(kTokenDatabase);
  EXPECT_TRUE(holder_->try_begin_transaction(kTokenDatabase));
  holder_->end_transaction(kTokenDatabase);
  EXPECT_EQ(primary_->next_step(), TokenStep::release);
}

TEST_F(TokenHolderTest, PinKeepsARecalledTokenWhileTheNodeCatchesUp) {
  start([](TokenHolderOptions& options) { options.retry_wait = {}; });
  caught_up_ = false;
  auto pinned = std::async([this] { return holder_->pin(kTokenDatabase, deadline_in(30s)); });
  grant();
  reply(TokenStep::recall);
  EXPECT_TRUE(primary_->empty());
  caught_up_ = true;
  holder_->notify(kTokenDatabase);
  EXPECT_TRUE(pinned.get().has_value());
  holder_->unpin(kTokenDatabase);
  EXPECT_EQ(primary_->next_step(), TokenStep::release);
}

TEST_F(TokenHolderTest, TransactionWaitsForThePositionAndAnOutdatedClientGetsASecondOne) {
  start();
  caught_up_ = false;
  auto begun = begin_later();
  grant();
  reply(TokenStep::recall);
  EXPECT_EQ(begun.wait_for(20ms), std::future_status::timeout);
  caught_up_ = true;
  holder_->notify(kTokenDatabase);
  EXPECT_TRUE(begun.get().has_value());
  holder_->end_transaction(kTokenDatabase);
  EXPECT_TRUE(holder_->try_begin_transaction(kTokenDatabase));
  holder_->end_transaction(kTokenDatabase);
  EXPECT_EQ(primary_->next_step(), TokenStep::release);
}

TEST_F(TokenHolderTest, RequestKeepsItsPlaceAfterATimeout) {
  start([](TokenHolderOptions& options) { options.max_wait = 1ms; });
  EXPECT_EQ(holder_->begin_transaction(kTokenDatabase).error().code, Errc::unavailable);  // no answer yet
  serial_ = primary_->take<TokenFrame>().serial;
  holder_->received(
      primary_,
      TokenFrame{.step = TokenStep::received, .name = kTokenDatabase, .serial = serial_, .queued = true}, {});
  for (int attempt = 0; attempt < 3; ++attempt)
    EXPECT_EQ(holder_->begin_transaction(kTokenDatabase).error().code, Errc::busy);
  reply(TokenStep::grant);
  EXPECT_TRUE(holder_->begin_transaction(kTokenDatabase).has_value());
  EXPECT_TRUE(primary_->empty());
}

TEST_F(TokenHolderTest, NodeWithABrokenDiskReturnsItsTokenDuringATransaction) {
  const auto is_broken = std::make_shared<std::atomic<bool>>(false);
  start([&](TokenHolderOptions& options) {
    options.has_broken_disk = [is_broken] { return is_broken->load(); };
  });
  begin();
  *is_broken = true;
  EXPECT_EQ(primary_->next_step(), TokenStep::release);
  holder_->end_transaction(kTokenDatabase);
  EXPECT_EQ(holder_->begin_transaction(kTokenDatabase).error().code, Errc::unavailable);
}

TEST_F(TokenHolderTest, IdleTokenIsReturned) {
  start([](TokenHolderOptions& options) {
    options.max_wait = {};
    options.idle = 1ms;
  });
  EXPECT_TRUE(holder_->begin_transaction(kTokenDatabase).has_error());
  grant();
  EXPECT_EQ(primary_->next_step(), TokenStep::release);
}

TEST_F(TokenHolderTest, LargeCommitStaysWithinTheWindow) {
  start();
  begin();
  auto committed = commit_later((kCommitWindow + 1) * 256 * 1024);
  for (std::size_t piece = 0; piece < kCommitWindow; ++piece)
    EXPECT_FALSE(primary_->take<CommitFrame>().last);
  EXPECT_EQ(committed.wait_for(20ms), std::future_status::timeout);
  EXPECT_TRUE(primary_->empty());
  for (std::size_t piece = 0; piece < kCommitWindow; ++piece) reply(TokenStep::received);
  EXPECT_TRUE(primary_->take<CommitFrame>().last);
  EXPECT_EQ(committed.wait_for(20ms), std::future_status::timeout);
  reply(TokenStep::committed);
  EXPECT_TRUE(committed.get().has_value());
}

TEST_F(TokenHolderTest, CommitTimesOutOnlyWithoutProgress) {
  start([](TokenHolderOptions& options) { options.commit_timeout = 1s; });
  begin();
  auto committed = commit_later(10);
  const auto progress_for_longer_than_the_timeout = [&committed](const std::function<void()>& report) {
    for (const MonotonicTime end = deadline_in(1200ms); monotonic_now() < end; report())
      ASSERT_EQ(committed.wait_for(10ms), std::future_status::timeout);
  };
  progress_for_longer_than_the_timeout([this] { reply(TokenStep::received); });
  progress_for_longer_than_the_timeout([this] { holder_->notify(kTokenDatabase); });
  EXPECT_EQ(committed.get().error().code, Errc::deadline);
}

TEST_F(TokenHolderTest, CommitFailsWithItsConnectionAndALaterTokenDoesNotReviveTheTransaction) {
  start();
  begin();
  auto committed = commit_later(10);
  primary_->take<CommitFrame>();
  holder_->disconnected(primary_);
  EXPECT_EQ(committed.get().error().code, Errc::unavailable);
  holder_->connected(primary_);
  auto pinned = std::async([this] { return holder_->pin(kTokenDatabase, deadline_in(1h)); });
  grant();
  EXPECT_TRUE(pinned.get().has_value());
  EXPECT_EQ(commit_later(10).get().error().code, Errc::unavailable);
}

TEST_F(TokenHolderTest, PinIgnoresARecallButNotARevocation) {
  start();
  auto pinned = std::async([this] { return holder_->pin(kTokenDatabase, deadline_in(1h)); });
  grant();
  ASSERT_TRUE(pinned.get().has_value());
  reply(TokenStep::recall);
  EXPECT_TRUE(holder_->try_begin_transaction(kTokenDatabase));
  holder_->end_transaction(kTokenDatabase);
  EXPECT_TRUE(primary_->empty());
  reply(TokenStep::revoke);
  EXPECT_EQ(unpinned_, 1);
  EXPECT_EQ(primary_->next_step(), TokenStep::release);
}

}  // namespace
}  // namespace sluice::replication
