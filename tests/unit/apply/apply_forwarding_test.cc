// Tests write forwarding on a replica (storage/replica/forwarding_database.h). The test acts as the
// primary and delivers its responses in every order.
#include <fcntl.h>
#include <gtest/gtest.h>
#include <unistd.h>

#include "storage/replica/forwarding_database.h"
#include "storage/sqlite/wal_index.h"
#include "tests/support/wait.h"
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

  void delegate() {
    const auto delegated = forwarding_->delegate_write_lock(Epoch(1));
    ASSERT_TRUE(delegated.has_value()) << delegated.error().to_string();
  }
  /// Handles the client's last write as configured. Returns false to fail it.
  bool answer(std::uint64_t offset, ByteView data) {
    if (const auto ends = forwarding_->ends_commit(offset, data); ends.has_value() && !*ends) return true;
    const auto image = forwarding_->make_commit(offset, data);
    if (image.has_error() || *image == nullptr) return image.has_value();
    last_ = change_set_of(**image);
    ++commits_;
    if (stream_is_prompt_) come_back();
    if (!client_succeeds_) forwarding_->refuse_commits();
    return client_succeeds_;
  }
  ChangeSet change_set_of(const CommitImage& image) {
    ChangeSet change;
    change.image.resize(image.size());
    EXPECT_TRUE(image.source()(0, change.image).has_value());
    const ltx::Decoded decoded = *ltx::peek(image.source(), image.size());
    change.head = {{{decoded.header.max_txid, Checksum(decoded.trailer.post_apply_checksum)},
                    Epoch(1),
                    decoded.header.page_size,
                    decoded.header.commit,
                    decoded.header.timestamp_ms,
                    node_.store().find("a.db")->identity()},
                   database_->logged(),
                   image.size()};
    return change;
  }
  /// The stream brings the last commit back.
  void come_back() {
    const auto applied = apply_to(*database_, last_);
    ASSERT_TRUE(applied.has_value()) << applied.error().to_string();
    EXPECT_EQ(database_->logged(), last_.head.pos);
  }
  void fail_transfer(Connection& client) {
    client_succeeds_ = false;
    EXPECT_THROW(transfer(client, 0), std::runtime_error);
    client.try_exec("ROLLBACK");
    client_succeeds_ = true;
  }
  Pos checkpointed() {
    const auto database = node_.store().find("a.db");
    MutexLock lock(database->commit_mutex());
    return database->checksums().state().checkpoint;
  }
  std::string uri() const { return "file:" + node_.path("a.db") + "?vfs=" + kGatedVfs; }
  std::int64_t transfers() { return Connection(node_.path("a.db")).integer("SELECT count(*) FROM journal"); }

  TempDir dir_;
  ReplicaNode node_;
  Source source_;
  std::shared_ptr<ReplicaDatabase> database_;
  ForwardingDatabase* forwarding_ = nullptr;
  bool stream_is_prompt_ = true;  ///< the change set returns while the client waits
  bool client_succeeds_ = true;
  int commits_ = 0;
  ChangeSet last_;
  GatedWal gate_{[this](std::uint64_t offset, ByteView data) { return answer(offset, data); }};
  static constexpr int kFlags = SQLITE_OPEN_READWRITE | SQLITE_OPEN_URI;
};

TEST_F(ApplyForwarding, CommitIsLoggedBeforeItIsPublished) {
  Connection client(uri(), kFlags);
  for (int i = 0; i < 60; ++i) {
    delegate();
    transfer(client, i);
    ASSERT_EQ(commits_, i + 1);
    EXPECT_EQ(forwarding_->local_commit(), LocalCommitState::logged);
    EXPECT_EQ(database_->applied(), last_.head.pre);
    ASSERT_TRUE(forwarding_->reclaim_write_lock(1000).has_value());
    EXPECT_EQ(database_->applied(), last_.head.pos);
  }
  delegate();
  client.exec("UPDATE account SET v = v");  // changes nothing: the primary is not asked
  EXPECT_EQ(commits_, 60);
  delegate();
  client.exec("VACUUM");
  EXPECT_EQ(transfers(), 60);
  ASSERT_TRUE(forwarding_->reclaim_write_lock(1000).has_value());
  EXPECT_EQ(database_->applied(), last_.head.pos);
  sqlite3_busy_timeout(client.handle(), 0);
  EXPECT_EQ(client.try_exec("DELETE FROM journal"), SQLITE_BUSY);
  EXPECT_EQ(client.integer("SELECT sum(v) FROM account"), 0);
}

TEST_F(ApplyForwarding, SectorPaddingFramesAreNotSeparateCommits) {
  Connection client(uri() + "&psow=0", kFlags);
  client.exec("PRAGMA synchronous=FULL");
  for (int i = 0; i < 10; ++i) {
    delegate();
    transfer(client, i);
    EXPECT_EQ(commits_, i + 1);
  }
  EXPECT_EQ(transfers(), 10);
}

TEST_F(ApplyForwarding, RefusedCommitHasNoEffect) {
  delegate();
  Connection client(uri(), kFlags);
  stream_is_prompt_ = false;
  fail_transfer(client);
  EXPECT_EQ(forwarding_->local_commit(), LocalCommitState::none);
  stream_is_prompt_ = true;
  EXPECT_THROW(transfer(client, 0), std::runtime_error);  // the same frames, but the delegation has ended
  client.try_exec("ROLLBACK");
  delegate();
  transfer(client, 1);
  EXPECT_EQ(transfers(), 1);
}

TEST_F(ApplyForwarding, CommitThatThePrimaryHasSurvivesItsClient) {
  Connection client(uri(), kFlags);
  for (const bool prompt : {true, false}) {
    const std::int64_t before = transfers();
    stream_is_prompt_ = prompt;
    delegate();
    fail_transfer(client);
    EXPECT_EQ(transfers(), before);
    if (!prompt) come_back();
    ASSERT_TRUE(forwarding_->reclaim_write_lock(1000).has_value());
    EXPECT_EQ(transfers(), before + 1);
    EXPECT_EQ(database_->applied(), last_.head.pos);
  }
}

TEST_F(ApplyForwarding, ToleratesClientDeathDuringPublish) {
  delegate();
  Connection client(uri(), kFlags);
  fail_transfer(client);
  const UniqueFd shm(::open((node_.path("a.db") + "-shm").c_str(), O_RDWR | O_CLOEXEC));
  const std::uint32_t change = 12345;  // the second copy of the header has another one
  ASSERT_EQ(::pwrite(shm.get(), &change, sizeof change, sizeof(sqlite::WalIndexHeader) + 8),
            static_cast<ssize_t>(sizeof change));
  EXPECT_TRUE(forwarding_->reclaim_write_lock(1000).has_value());
  EXPECT_EQ(transfers(), 1);
}

TEST_F(ApplyForwarding, OnlyTheNodeRestartsTheWal) {
  Connection client(uri(), kFlags);
  const auto frames = [&] {
    sqlite::WalIndexHeader header;
    (void)sqlite::read_header(file_content(node_.store().backing_path("a.db-shm")).data(), header);
    return header.mx_frame;
  };
  delegate();
  transfer(client, 0);
  ASSERT_TRUE(forwarding_->reclaim_write_lock(1000).has_value());
  ASSERT_TRUE(test::eventually([&] { return checkpointed() == last_.head.pos; }));
  const std::uint32_t before = frames();
  delegate();
  transfer(client, 1);  // SQLite would restart a WAL that is completely backfilled
  EXPECT_GT(frames(), before);
  ASSERT_TRUE(forwarding_->reclaim_write_lock(1000).has_value());
  EXPECT_TRUE(test::eventually([&] {
    forwarding_->checkpoint();
    return frames() == 0;
  }));
  EXPECT_EQ(transfers(), 2);
}

TEST_F(ApplyForwarding, ForeignChangeSetEndsForwarding) {
  delegate();
  Connection client(uri(), kFlags);
  transfer(source_.sql(), 7);
  const auto applied = node_.apply("a.db", source_.next());
  ASSERT_TRUE(applied.has_value()) << applied.error().to_string();
  sqlite3_busy_timeout(client.handle(), 0);
  EXPECT_EQ(client.try_exec("DELETE FROM journal"), SQLITE_BUSY);
  EXPECT_EQ(difference(node_.path("a.db"), source_.content()), "");
}

TEST_F(ApplyForwarding, OpenTransactionCannotCommitAfterForwardingEnds) {
  delegate();
  Connection client(uri(), kFlags);
  client.exec("BEGIN IMMEDIATE; DELETE FROM journal; UPDATE account SET v = v + 1");
  const auto taken = forwarding_->reclaim_write_lock(20);
  ASSERT_TRUE(taken.has_error());
  EXPECT_NE(client.try_exec("COMMIT"), SQLITE_OK);
  client.try_exec("ROLLBACK");
  EXPECT_EQ(commits_, 0);
  EXPECT_TRUE(forwarding_->reclaim_write_lock(1000).has_value());
  EXPECT_EQ(difference(node_.path("a.db"), source_.content()), "");
}

}  // namespace
}  // namespace sluice::storage::apply_test
