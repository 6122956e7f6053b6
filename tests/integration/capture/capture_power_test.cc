// Tests a primary after a power loss or a failed sync. Shipped data must be durable (I2), the position must
// match the content (I3), and data lost by a failed sync must not be treated as durable.
#include <fcntl.h>
#include <unistd.h>

#include <atomic>
#include <filesystem>
#include <fstream>
#include <future>

#include "storage/boot.h"
#include "tests/integration/capture/capture_fixture.h"
#include "tests/integration/capture/failing_syncs.h"
#include "tests/support/wait.h"

namespace sluice::fuse {
namespace {

using sluice::test::eventually;

class CapturePower : public CaptureFixture {
 protected:
  void TearDown() override {
    test::before_sync(nullptr);
    CaptureFixture::TearDown();
    storage::set_boot_number_for_tests(0);
  }

  /// Makes the next start_node() see the current data directory as if after a reboot.
  void lose_power() {
    const std::string image = dir_ + "/image";
    std::filesystem::copy(data_, image, std::filesystem::copy_options::recursive);
    stop_node();
    std::filesystem::remove_all(data_);
    std::filesystem::rename(image, data_);
    storage::set_boot_number_for_tests(++boot_);
  }
  void fail_syncs(std::string suffix) {
    test::before_sync([suffix](std::string_view file) { return file.ends_with(suffix) ? EIO : 0; });
  }
  bool stopped() {
    return eventually([this] { return !store_->find("a.db")->fault().empty(); });
  }

 private:
  std::uint64_t boot_ = 7;
};

class JournalEnd : public CapturePower,
                   public ::testing::WithParamInterface<std::tuple<const char*, const char*>> {};

// A journal that reappears after a power loss would roll back a shipped transaction.
TEST_P(JournalEnd, IsOnDiskBeforeItsTransactionShips) {
  const auto [mode, synced] = GetParam();
  const std::string settings = std::string("pragma synchronous=off; pragma journal_mode=") + mode + ";";
  sql("a.db", settings + "create table t(x); insert into t values(1);");
  const auto database = store_->find("a.db");
  ASSERT_TRUE(eventually([&] { return database->log().sendable() == database->pos().txid; }));
  const Txid before = database->pos().txid;
  // Syncs for the first transactions may still be on their way: they succeed.
  test::before_sync([suffix = std::string(synced), database, before](std::string_view file) {
    return database->pos().txid > before && file.ends_with(suffix) ? EIO : 0;
  });
  sql("a.db", settings + "insert into t values(2);");
  EXPECT_TRUE(stopped());
  EXPECT_EQ(database->pos().txid, before.next());
  EXPECT_EQ(database->log().sendable(), before) << "shipped before its journal's end was on disk";
}
INSTANTIATE_TEST_SUITE_P(All, JournalEnd,
                         ::testing::Values(std::tuple{"delete", "/data/fs"},
                                           std::tuple{"truncate", "/a.db-journal"},
                                           std::tuple{"persist", "/a.db-journal"}),
                         [](const auto& param) { return std::string(std::get<0>(param.param)); });

TEST_F(CapturePower, DirectoryIsSyncedBeforeNewFilesShip) {
  fail_syncs("/data/fs");
  Session session(path("a.db"));
  session.run("pragma synchronous=off; pragma journal_mode=wal; create table t(x); insert into t values(1);");
  EXPECT_TRUE(stopped());
  EXPECT_EQ(store_->find("a.db")->log().sendable(), Txid(0));
}

// The kernel reports a failed write-back to only one of two concurrent syncs of a descriptor.
TEST_F(CapturePower, ConcurrentSyncDoesNotHideAFailedOne) {
  Session session(path("a.db"));
  session.run("pragma synchronous=off; pragma journal_mode=wal; create table t(x);");
  const Txid before = txid("a.db");
  std::atomic<bool> failing = false;
  std::promise<void> second_done;
  test::before_sync([&failing, done = second_done.get_future().share()](std::string_view file) {
    if (!file.ends_with("/a.db-wal") || failing.exchange(true)) return 0;
    (void)done.wait_for(std::chrono::milliseconds(300));  // expires if the second sync waits, as it must
    return EIO;
  });
  session.run("insert into t values(1);");
  EXPECT_TRUE(eventually([&] { return failing.load(); }));
  EXPECT_TRUE(capture_->capture_now("a.db").has_error());
  second_done.set_value();
  EXPECT_TRUE(stopped());
  EXPECT_EQ(store_->find("a.db")->log().sendable(), before);
  test::before_sync(nullptr);
}

TEST_F(CapturePower, UnjournaledWriteRequiresADurableMarker) {
  sql("a.db", "create table t(x);");
  fail_syncs("/data/state");
  const std::string answer = sql("a.db", "pragma journal_mode=off; insert into t values(1);", false);
  EXPECT_NE(answer.find("disk I/O error"), std::string::npos) << answer;
}

TEST_F(CapturePower, FailedSyncIsRememberedUntilFilesAreRewritten) {
  const std::string settings = "pragma journal_mode=wal; pragma synchronous=full;";
  sql("a.db", settings + "create table t(x); insert into t values(1);");
  sql("b.db", settings + "create table t(x);");
  fail_syncs("/a.db-wal");
  const std::string answer = sql("a.db", settings + "insert into t values(2);", false);
  EXPECT_NE(answer.find("disk I/O error"), std::string::npos) << answer;
  EXPECT_TRUE(stopped());
  sql("b.db", settings + "insert into t values(1);");
  // The kernel would report success from now on, which the restarted node must not trust.
  stop_node();
  int again = 0;
  test::before_sync([&](std::string_view file) {
    if (!file.ends_with("/a.db")) return 0;
    ++again;
    return EIO;
  });
  start_node();
  EXPECT_GE(again, 1) << "its files were not written again";
  EXPECT_FALSE(store_->find("a.db")->fault().empty());
  // Refused at the open, or at the first write.
  const std::string refused = sql("a.db", "insert into t values(3);", false);
  EXPECT_TRUE(refused.find("disk I/O error") != std::string::npos ||
              refused.find("unable to open") != std::string::npos)
      << refused;
  sql("b.db", settings + "insert into t values(2);");
  stop_node();
  test::before_sync(nullptr);
  start_node();
  EXPECT_TRUE(store_->find("a.db")->fault().empty()) << store_->find("a.db")->fault();
  sql("a.db", settings + "insert into t values(4);");
  expect_same("a.db");
  expect_same("b.db");
  EXPECT_TRUE(std::filesystem::is_empty(data_ + "/state"));
}

// The log has commits that the WAL lost. The TXID advances, and the position matches SQLite's content.
TEST_F(CapturePower, LostWalTailProducesANewChangeSet) {
  Session session(path("a.db"));
  session.run(
      "pragma journal_mode=wal; pragma wal_autocheckpoint=0; create table t(x); insert into t "
      "values('kept');");
  (void)txid("a.db");
  const auto kept = std::filesystem::file_size(backing("a.db-wal"));
  session.run("insert into t values(randomblob(9000));");
  const Txid before = txid("a.db");
  const std::string wal = backing("a.db-wal");
  lose_power();
  std::filesystem::resize_file(wal, kept);
  start_node();
  EXPECT_EQ(store_->find("a.db")->pos().txid, before.next());
  EXPECT_EQ(sql("a.db", "select * from t;"), "kept\n");
  expect_same("a.db");
}

// The disk holds the previous WAL generation because the new header or directory entry was not synced.
TEST_F(CapturePower, OlderWalGenerationIsNotMistakenForANewerOne) {
  Session session(path("a.db"));
  session.run(
      "pragma journal_mode=wal; pragma synchronous=off; pragma wal_autocheckpoint=0; create table t(x);");
  session.run("create table u(y); insert into u values(1);");
  (void)txid("a.db");
  std::filesystem::copy(backing("a.db-wal"), dir_ + "/old-wal");
  session.run("pragma wal_checkpoint(restart);");
  std::filesystem::copy(backing("a.db"), dir_ + "/old-db");
  session.run("insert into t values('lost');");
  (void)txid("a.db");
  lose_power();
  std::filesystem::copy(dir_ + "/old-wal", backing("a.db-wal"),
                        std::filesystem::copy_options::overwrite_existing);
  start_node();
  EXPECT_EQ(sql("a.db", "select * from t;"), "");
  expect_same("a.db");
}

// With synchronous=OFF, the database file can hold a stale page that only a rescan detects.
TEST_F(CapturePower, StalePagesAreDetected) {
  const std::string settings = "pragma synchronous=off; pragma journal_mode=delete;";
  sql("a.db", settings +
                  "create table t(id integer primary key, x); insert into t select value, zeroblob(900) from "
                  "generate_series(1,200);");
  std::filesystem::copy(backing("a.db"), dir_ + "/old-db");
  sql("a.db", settings + "update t set x=randomblob(900);");
  const Txid before = txid("a.db");
  lose_power();
  {
    std::ifstream old(dir_ + "/old-db", std::ios::binary);
    std::fstream file(backing("a.db"), std::ios::binary | std::ios::in | std::ios::out);
    std::string page(4096, '\0');
    old.seekg(20 * 4096);
    old.read(page.data(), 4096);
    file.seekp(20 * 4096);
    file.write(page.data(), 4096);
  }
  start_node();
  EXPECT_EQ(store_->find("a.db")->pos().txid, before.next());
  EXPECT_EQ(store_->find("a.db")->log().first_readable(), Txid(1))
      << "only what differs goes to the replicas";
  expect_same("a.db");
}

// With synchronous=OFF, the file can have its new length and the old page 1. SQLite's next commit uses the
// length.
TEST_F(CapturePower, WalDatabaseSizeFollowsFileLength) {
  sql("a.db",
      "pragma journal_mode=wal; create table t(x); insert into t select randomblob(900) from "
      "generate_series(1,50);");
  lose_power();
  const std::string file = backing("a.db");
  ASSERT_FALSE(std::filesystem::exists(file + "-wal"));
  std::filesystem::resize_file(file, std::filesystem::file_size(file) + 2 * 4096);
  start_node();
  EXPECT_EQ(store_->find("a.db")->page_count(), std::filesystem::file_size(file) / 4096);
  sql("a.db", "update t set x=1 where rowid=1;");
  const Txid after = txid("a.db");
  EXPECT_EQ(replica_image("a.db").size(), std::filesystem::file_size(file));
  lose_power();
  start_node();
  EXPECT_EQ(store_->find("a.db")->pos().txid, after) << "it went back to what the header says";
}

TEST_F(CapturePower, UnchangedDatabaseKeepsItsPosition) {
  sql("a.db",
      "pragma journal_mode=wal; create table t(x); insert into t select randomblob(900) from "
      "generate_series(1,500);");
  const Txid before = txid("a.db");
  lose_power();
  start_node();
  EXPECT_EQ(store_->find("a.db")->pos().txid, before);
  EXPECT_EQ(capture_->counters().reconciliations.load(), 1u);
  expect_same("a.db");
  stop_node();
  start_node();
  EXPECT_EQ(capture_->counters().reconciliations.load(), 0u) << "compared once, not at every start";
}

}  // namespace
}  // namespace sluice::fuse
