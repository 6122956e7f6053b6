// Tests write forwarding on a replica (storage/halt/forwarding_database.h). The test acts as the primary and
// delivers its responses in every order.
#include <fcntl.h>
#include <gtest/gtest.h>
#include <unistd.h>

#include "storage/halt/forwarding_database.h"
#include "storage/sqlite/wal_index.h"
#include "tests/unit/apply/gated_vfs.h"
#include "tests/unit/apply/support.h"

namespace sluice::storage::apply_test {
namespace {

constexpr int kAccounts = 100;

class ApplyForwarding : public testing::Test {
 protected:
  ApplyForwarding()
      : node_(dir_.path() + "/data", options()), source_(dir_.path() + "/source", 1024, "DELETE") {
    create_accounts(source_.sql(), kAccounts);
    EXPECT_TRUE(node_.apply("a.db", source_.next()).has_value());
    database_ = node_.database("a.db");
    forwarding_ = dynamic_cast<ForwardingDatabase*>(database_.get());
  }
  static ReplicaOptions options() {
    ReplicaOptions options;
    options.checkpoint_frames = 10;
    options.idle_checkpoint_ms = 5;
    return options;
  }

  void begin_forwarding() {
    const auto forwarding = forwarding_->begin_forwarding(source_.pos(), Epoch(1));
    ASSERT_TRUE(forwarding.has_value()) << forwarding.error().to_string();
  }
  /// Handles the client's forwarded commit with the configured outcome.
  bool answer(std::uint64_t offset, ByteView data) {
    const auto made = forwarding_->make_commit(offset, data, system_clock().now() + std::chrono::seconds(5));
    if (made.has_error()) return false;
    if (!*made) return true;
    last_ = ChangeSet{(*made)->head, file_content((*made)->image)};
    ++commits_;
    forwarding_->commit_ended(outcome_);
    return outcome_ == CommitOutcome::accepted && !dies_;
  }
  /// The stream brings the last commit back.
  void come_back() {
    const auto applied = apply_to(*database_, last_);
    ASSERT_TRUE(applied.has_value()) << applied.error().to_string();
    EXPECT_EQ(database_->logged(), last_.head.post);
    EXPECT_EQ(database_->applied(), last_.head.post);
  }
  std::string uri() const { return "file:" + node_.path("a.db") + "?vfs=" + kGatedVfs; }
  std::int64_t transfers() { return Connection(node_.path("a.db")).integer("SELECT count(*) FROM journal"); }

  TempDir dir_;
  ReplicaNode node_;
  Source source_;
  std::shared_ptr<ReplicaDatabase> database_;
  ForwardingDatabase* forwarding_ = nullptr;
  CommitOutcome outcome_ = CommitOutcome::accepted;
  bool dies_ = false;  ///< the client dies after the primary's response and before publishing
  int commits_ = 0;
  ChangeSet last_;
  GatedWal gate_{[this](std::uint64_t offset, ByteView data) { return answer(offset, data); }};
  static constexpr int kFlags = SQLITE_OPEN_READWRITE | SQLITE_OPEN_URI;
};

TEST_F(ApplyForwarding, ForwardedCommitsAreReplicatedBackAndLogged) {
  begin_forwarding();
  Connection client(uri(), kFlags);
  for (int i = 0; i < 60; ++i) {
    transfer(client, i);
    ASSERT_EQ(commits_, i + 1);
    EXPECT_EQ(last_.head.pre, database_->logged());
    come_back();
  }
  client.exec("UPDATE account SET v = v");  // changes nothing: the primary is not asked
  EXPECT_EQ(commits_, 60);
  client.exec("VACUUM");
  come_back();
  EXPECT_EQ(transfers(), 60);
  ASSERT_TRUE(forwarding_->end_forwarding(1000).has_value());
  sqlite3_busy_timeout(client.handle(), 0);
  EXPECT_EQ(client.try_exec("DELETE FROM journal"), SQLITE_BUSY);
  EXPECT_EQ(client.integer("SELECT sum(v) FROM account"), 0);
}

TEST_F(ApplyForwarding, SectorPaddingFramesAreNotSeparateCommits) {
  begin_forwarding();
  Connection client(uri() + "&psow=0", kFlags);
  client.exec("PRAGMA synchronous=FULL");
  for (int i = 0; i < 10; ++i) {
    transfer(client, i);
    EXPECT_EQ(commits_, i + 1);
    come_back();
  }
  EXPECT_EQ(transfers(), 10);
}

TEST_F(ApplyForwarding, RefusedCommitHasNoEffect) {
  begin_forwarding();
  Connection client(uri(), kFlags);
  outcome_ = CommitOutcome::refused;
  EXPECT_THROW(transfer(client, 0), std::runtime_error);
  client.try_exec("ROLLBACK");
  EXPECT_EQ(transfers(), 0);
  outcome_ = CommitOutcome::accepted;
  transfer(client, 1);
  come_back();
  EXPECT_EQ(transfers(), 1);
}

TEST_F(ApplyForwarding, AcceptedCommitSurvivesClientFailure) {
  begin_forwarding();
  Connection client(uri(), kFlags);
  for (const CommitOutcome outcome : {CommitOutcome::accepted, CommitOutcome::unknown}) {
    outcome_ = outcome;
    dies_ = true;
    EXPECT_THROW(transfer(client, 0), std::runtime_error);
    client.try_exec("ROLLBACK");
    const std::int64_t before = transfers();
    come_back();
    EXPECT_EQ(transfers(), before + 1);
  }
  outcome_ = CommitOutcome::accepted;
  dies_ = false;
  transfer(client, 1);
  come_back();
  EXPECT_EQ(transfers(), 3);
}

TEST_F(ApplyForwarding, AcceptedCommitIsLoggedWithoutThePrimary) {
  begin_forwarding();
  Connection client(uri(), kFlags);
  transfer(client, 0);
  ASSERT_TRUE(forwarding_->end_forwarding(0).has_value());
  EXPECT_EQ(database_->logged(), last_.head.post);
  EXPECT_EQ(transfers(), 1);
}

TEST_F(ApplyForwarding, ToleratesClientDeathDuringPublish) {
  begin_forwarding();
  Connection client(uri(), kFlags);
  dies_ = true;
  EXPECT_THROW(transfer(client, 0), std::runtime_error);
  client.try_exec("ROLLBACK");
  const UniqueFd shm(::open((node_.path("a.db") + "-shm").c_str(), O_RDWR | O_CLOEXEC));
  const std::uint32_t change = 12345;  // the second copy of the header has another one
  ASSERT_EQ(::pwrite(shm.get(), &change, sizeof change, sizeof(sqlite::WalIndexHeader) + 8),
            static_cast<ssize_t>(sizeof change));
  come_back();
  EXPECT_EQ(transfers(), 1);
}

TEST_F(ApplyForwarding, CommitMissingFromNewEpochIsReplacedBySnapshot) {
  begin_forwarding();
  Connection client(uri(), kFlags);
  transfer(client, 0);
  ASSERT_TRUE(node_.store().epochs().promise(Epoch(2)).has_value());
  ASSERT_TRUE(forwarding_->end_forwarding(0).has_value());
  EXPECT_EQ(database_->logged(), Pos{});
  transfer(source_.sql(), 5);
  source_.epoch = Epoch(2);
  source_.next();
  const auto replaced = node_.snapshot("a.db", source_);
  ASSERT_TRUE(replaced.has_value()) << replaced.error().to_string();
  EXPECT_EQ(difference(node_.path("a.db"), source_.content()), "");
}

TEST_F(ApplyForwarding, ForeignChangeSetEndsForwarding) {
  begin_forwarding();
  Connection client(uri(), kFlags);
  transfer(source_.sql(), 7);
  const auto applied = node_.apply("a.db", source_.next());
  ASSERT_TRUE(applied.has_value()) << applied.error().to_string();
  sqlite3_busy_timeout(client.handle(), 0);
  EXPECT_EQ(client.try_exec("DELETE FROM journal"), SQLITE_BUSY);
  EXPECT_EQ(difference(node_.path("a.db"), source_.content()), "");
}

TEST_F(ApplyForwarding, OpenTransactionCannotCommitAfterForwardingEnds) {
  begin_forwarding();
  Connection client(uri(), kFlags);
  client.exec("BEGIN IMMEDIATE; DELETE FROM journal; UPDATE account SET v = v + 1");
  const auto taken = forwarding_->end_forwarding(20);
  ASSERT_TRUE(taken.has_error());
  EXPECT_NE(client.try_exec("COMMIT"), SQLITE_OK);
  client.try_exec("ROLLBACK");
  EXPECT_EQ(commits_, 0);
  EXPECT_TRUE(forwarding_->end_forwarding(1000).has_value());
  EXPECT_EQ(difference(node_.path("a.db"), source_.content()), "");
}

}  // namespace
}  // namespace sluice::storage::apply_test
