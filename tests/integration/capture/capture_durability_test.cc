// Tests that a change set leaves the node only after its source data is durable (I2).
#include <atomic>
#include <filesystem>
#include <string_view>

#include "storage/ltx/decoder.h"
#include "tests/integration/capture/capture_fixture.h"
#include "tests/integration/capture/failing_syncs.h"
#include "tests/support/meeting.h"

namespace sluice::fuse {
namespace {

class CaptureDurability : public CaptureFixture {
 protected:
  void TearDown() override {
    test::before_sync(nullptr);
    CaptureFixture::TearDown();
  }
};

// SQLite syncs the header of a restarted WAL while the file still holds frames of the previous generation.
TEST_F(CaptureDurability, WalSyncDoesNotCoverLaterFrames) {
  std::atomic<int> wal_syncs{0};
  test::before_sync([&](std::string_view file) {
    if (file.ends_with("/a.db-wal")) ++wal_syncs;
    return 0;
  });
  Session session(path("a.db"));
  session.run(
      "pragma journal_mode=wal; pragma synchronous=normal; pragma wal_autocheckpoint=0; create table t(x);");
  session.run("insert into t select randomblob(900) from generate_series(1,500);");
  session.run("pragma wal_checkpoint(restart);");
  session.run("insert into t values(1);");
  const auto database = store_->find("a.db");
  ASSERT_NE(database, nullptr);
  for (int i = 0; i < 20; ++i) {
    const Txid before = txid("a.db");
    const int syncs = wal_syncs;
    session.run("insert into t values(2);");
    const auto deadline = std::chrono::steady_clock::now() + std::chrono::seconds(5);
    while (database->log().sendable() <= before && std::chrono::steady_clock::now() < deadline)
      std::this_thread::yield();
    ASSERT_GT(database->log().sendable(), before);
    ASSERT_GT(wal_syncs, syncs) << "shipped before its WAL was synced";
  }
}

// Thousands of databases wait for the disk together, not one after the other.
TEST_F(CaptureDurability, NewDatabasesAreSyncedConcurrently) {
  constexpr int kDatabases = 40;
  sql("first.db", "pragma journal_mode=wal; create table t(x); insert into t values(1);");
  stop_node();
  const auto name = [](int i) { return "d" + std::to_string(i % 3) + "/" + std::to_string(i) + ".db"; };
  for (int i = 0; i < kDatabases; ++i) {
    std::filesystem::create_directories(std::filesystem::path(backing(name(i))).parent_path());
    std::filesystem::copy_file(backing("first.db"), backing(name(i)));
  }
  const auto syncs_meet = [](const std::function<void()>& during) {
    test::Meeting meeting;
    test::before_sync([&](std::string_view file) {
      if (file.find(".db") != file.npos) meeting.enter();  // not the node's own
      return 0;
    });
    during();
    test::before_sync(nullptr);
    return meeting.took_place();
  };
  EXPECT_TRUE(syncs_meet([&] { start_node(); }));
  for (int i = 0; i < kDatabases; ++i) {
    const auto database = store_->find(name(i));
    ASSERT_NE(database, nullptr);
    EXPECT_EQ(database->log().sendable(), Txid(1));
  }
  EXPECT_TRUE(syncs_meet([&] { stop_node(); }));
  start_node();
  for (int i = 0; i < kDatabases; i += 13) expect_same(name(i));
  EXPECT_EQ(txid(name(7)), Txid(1)) << "an unchanged database keeps its TXID";
}

// The transaction can be rolled back until its journal is removed, so replicas must not see it earlier.
TEST_F(CaptureDurability, RollbackTransactionShipsAfterJournalRemoval) {
  sql("a.db", "create table t(x); insert into t values(1);");
  const auto database = store_->find("a.db");
  ASSERT_NE(database, nullptr);
  const Txid before = txid("a.db");
  std::atomic<int> removals{0};
  before_operation([&](const Op& op) {
    if (op.kind != OpKind::unlink || op.file != FileKind::journal) return 0;
    EXPECT_EQ(database->log().last()->pos.txid, before.next()) << "in the log before the commit";
    EXPECT_EQ(database->log().sendable(), before) << "and not to be had";
    ++removals;
    return 0;
  });
  sql("a.db", "insert into t values(2);");
  before_operation(nullptr);
  EXPECT_EQ(removals, 1);
  const auto deadline = std::chrono::steady_clock::now() + std::chrono::seconds(5);
  while (database->log().sendable() == before && std::chrono::steady_clock::now() < deadline)
    std::this_thread::yield();
  EXPECT_EQ(database->log().sendable(), before.next());
}

TEST_F(CaptureDurability, FailedCommitIsRevertedAndNeverShips) {
  sql("a.db", "create table t(x); insert into t values('kept');");
  const auto database = store_->find("a.db");
  const Txid before = txid("a.db");
  std::atomic<bool> failed{false};
  before_operation([&](const Op& op) {
    if (op.kind != OpKind::unlink || op.file != FileKind::journal || failed.exchange(true)) return 0;
    return EIO;
  });
  Session session(path("a.db"));
  const std::string answer = session.run("insert into t values('doomed');");
  EXPECT_TRUE(failed);
  EXPECT_NE(answer.find("disk I/O error"), std::string::npos) << answer;
  EXPECT_EQ(session.run("select * from t;"), "kept\n");
  session.run("insert into t values('next');");
  before_operation(nullptr);
  const auto deadline = std::chrono::steady_clock::now() + std::chrono::seconds(5);
  while (database->log().sendable() < database->pos().txid && std::chrono::steady_clock::now() < deadline)
    std::this_thread::yield();
  EXPECT_EQ(database->log().sendable(), database->pos().txid);
  EXPECT_GT(database->pos().txid, before);
  // The failed transaction and its reversal ship as one change set, so replica readers never see the row.
  const auto sent = database->log().find(before.next());
  ASSERT_TRUE(sent.has_value()) << sent.error().to_string();
  EXPECT_EQ(sent->info.pre.txid, before);
  EXPECT_EQ(sent->info.pos.txid, before.next().next());
  Bytes image(sent->info.length);
  ASSERT_EQ(sent->file->read_at(sent->offset, image).value(), image.size());
  std::string content;
  const auto decoded =
      ltx::decode(ltx::memory_source(image), image.size(), [&](Pgno, ByteView page) -> Result<void> {
        content += as_text(page);
        return {};
      });
  ASSERT_TRUE(decoded.has_value()) << decoded.error().to_string();
  EXPECT_NE(content.find("kept"), std::string::npos);
  EXPECT_EQ(content.find("doomed"), std::string::npos);
  expect_same("a.db");
}

}  // namespace
}  // namespace sluice::fuse
