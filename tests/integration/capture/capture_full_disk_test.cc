// Tests a primary with a full disk. Applications get SQLite's usual error, no data is lost, and the node
// recovers without a restart.
#include <sys/mount.h>
#include <unistd.h>

#include <filesystem>
#include <fstream>

#include "tests/integration/capture/capture_fixture.h"
#include "tests/support/fault_fs.h"
#include "tests/support/wait.h"

namespace sluice::fuse {
namespace {

using sluice::test::eventually;

class FullDisk : public CaptureFixture {
 protected:
  void SetUp() override {
    CaptureFixture::SetUp();
    stop_node();
    std::filesystem::remove_all(data_);
    std::filesystem::create_directory(data_);
    ASSERT_EQ(::mount("small", data_.c_str(), "tmpfs", 0, "size=8m"), 0);
    start_node();
  }
  void TearDown() override {
    stop_node();
    ::umount2(data_.c_str(), MNT_DETACH);
    CaptureFixture::TearDown();
  }
  std::string filler() const { return data_ + "/filler"; }
  /// Takes all but `leave` bytes of the disk.
  void fill_up(std::uint64_t leave) {
    const std::uint64_t space = std::filesystem::space(data_).available;
    std::ofstream file(filler(), std::ios::binary);
    const std::string piece(4096, 'x');
    for (std::uint64_t n = leave; n + piece.size() <= space; n += piece.size()) file << piece;
  }
};

class FullDiskModes : public FullDisk, public ::testing::WithParamInterface<const char*> {};

TEST_P(FullDiskModes, ApplicationGetsAnErrorAndContinuesWhenSpaceIsFreed) {
  Session session(path("a.db"));
  session.run(std::string("pragma journal_mode=") + GetParam() +
              "; create table t(x); insert into t values('first');");
  (void)txid("a.db");
  fill_up(200 * 1024);
  std::string answer;
  for (int i = 0; i < 200 && answer.empty(); ++i)
    answer = session.run("insert into t select randomblob(9000) from generate_series(1,10);");
  EXPECT_NE(answer.find("full"), std::string::npos) << answer;
  EXPECT_EQ(session.run("pragma integrity_check;"), "ok\n");
  std::filesystem::remove(filler());
  EXPECT_EQ(session.run("insert into t values('last');"), "");
  const auto database = store_->find("a.db");
  EXPECT_TRUE(eventually(
      [&] { return database->log().sendable() == database->pos().txid && database->waiting().empty(); }));
  EXPECT_EQ(database->fault(), "");
  EXPECT_EQ(session.run("select count(*) from t where x='last';"), "1\n");
  session.run("pragma wal_checkpoint(truncate);");
  expect_same("a.db");
}
INSTANTIATE_TEST_SUITE_P(All, FullDiskModes, ::testing::Values("wal", "delete", "truncate", "persist"),
                         [](const auto& param) { return std::string(param.param); });

// The WAL's blocks are already allocated, so commits succeed although the log has no space for them.
TEST_F(FullDisk, CommitsAreCapturedOnceTheLogHasSpace) {
  Session session(path("a.db"));
  session.run("pragma journal_mode=wal; pragma wal_autocheckpoint=0; create table t(x);");
  session.run("insert into t select randomblob(9000) from generate_series(1,100);");
  session.run("pragma wal_checkpoint(restart);");
  (void)txid("a.db");
  const auto database = store_->find("a.db");
  fill_up(0);
  for (int i = 0; i < 8 && database->waiting().empty(); ++i)
    session.run(
        "delete from t where rowid <= 10; insert into t select randomblob(9000) from generate_series(1,10);");
  EXPECT_TRUE(eventually([&] { return !database->waiting().empty(); }));
  EXPECT_EQ(database->fault(), "");
  // The database file has its blocks, too: only the gate can keep the checkpoint from overtaking the log.
  EXPECT_NE(session.run("pragma wal_checkpoint(truncate);").find("full"), std::string::npos);
  EXPECT_EQ(session.run("pragma integrity_check;"), "ok\n");
  std::filesystem::remove(filler());
  EXPECT_TRUE(eventually(
      [&] { return database->waiting().empty() && database->log().sendable() == database->pos().txid; }));
  EXPECT_EQ(session.run("pragma wal_checkpoint(truncate);").substr(0, 2), "0|");
  expect_same("a.db");
}

// Injects ENOSPC into the node's own writes only.
class NoSpace : public CaptureFixture {
 protected:
  void SetUp() override {
    CaptureFixture::SetUp();
    stop_node();
    fs_ = &disk_;
    options_.idle_after_ms = 1;
    start_node();
  }
  void TearDown() override {
    disk_.heal();
    CaptureFixture::TearDown();
  }
  void fill_up() { disk_.fail(test::FileOp::write, 1, ENOSPC, true); }

  test::FaultFileSystem disk_;
};

// No later operation on this name triggers a capture.
TEST_F(NoSpace, RemovalIsRecordedWhenThereIsSpace) {
  sql("a.db", "create table t(x); insert into t values(1);");
  (void)txid("a.db");
  const auto database = store_->find("a.db");
  ::usleep(50'000);  // let the poller go idle; an active poller would find the removal itself
  fill_up();
  EXPECT_EQ(shell("rm " + path("a.db")), 0);
  EXPECT_FALSE(database->deleted());
  disk_.heal();
  EXPECT_TRUE(
      eventually([&] { return database->deleted() && database->log().sendable() == database->pos().txid; }));
}

class NoSpaceModes : public NoSpace, public ::testing::WithParamInterface<const char*> {};

// Otherwise the next change set leads to a mixture of the two files.
TEST_P(NoSpaceModes, ReplacedFileIsCapturedBeforeLaterChanges) {
  const auto build = [](const std::string& text) {
    return std::string("pragma journal_mode=") + GetParam() +
           "; create table t(id integer primary key, x, y);" + "insert into t select value,'" + text +
           "',zeroblob(100) from generate_series(1,300);";
  };
  sql("old.db", build("old"));
  sql_uncaptured("new.db", build("new"));
  (void)txid("old.db");
  fill_up();
  EXPECT_EQ(shell("mv " + path("new.db") + " " + path("old.db")), 0);
  disk_.heal();
  sql("old.db",
      "update t set y=zeroblob(99) where id=1;");  // before the node tries again, unless the machine is slow
  const Txid last = txid("old.db");
  for (Txid at(1); at <= last; at = at.next()) {
    const Bytes image = replica_image("old.db", at);
    const std::string tables = ask_image(image, "select count(*) from sqlite_schema");
    if (tables == "0\n") continue;
    EXPECT_NE(ask_image(image, "select count(distinct x) from t"), "2\n") << at.value();
  }
  expect_same("old.db");
}
INSTANTIATE_TEST_SUITE_P(All, NoSpaceModes, ::testing::Values("wal", "delete"),
                         [](const auto& param) { return std::string(param.param); });

TEST_F(NoSpace, RenameThatCannotBeLoggedChangesNothing) {
  sql("a.db", "create table t(x); insert into t values('old');");
  sql("b.db", "create table t(x); insert into t values('new');");
  (void)txid("a.db");
  (void)txid("b.db");
  fill_up();
  ASSERT_EQ(::rename(path("b.db").c_str(), path("a.db").c_str()), -1);
  EXPECT_EQ(errno, ENOSPC);
  disk_.heal();
  expect_same("a.db");
  expect_same("b.db");
  ASSERT_EQ(::rename(path("b.db").c_str(), path("a.db").c_str()), 0);
  EXPECT_EQ(sql("a.db", "select x from t;"), "new\n");
}

// Only the rescan marker records that the file was replaced.
TEST_F(NoSpace, ReplacedFileIsRescannedAtNextStart) {
  sql("a.db", "create table t(x); insert into t values('old');");
  sql_uncaptured("b.db", "create table t(x); insert into t values('new');");
  (void)txid("a.db");
  fill_up();
  EXPECT_EQ(shell("mv " + path("b.db") + " " + path("a.db")), 0);
  stop_node();
  disk_.heal();
  start_node();
  EXPECT_EQ(ask_image(replica_image("a.db"), "select x from t"), "new\n");
  expect_same("a.db");
  EXPECT_TRUE(eventually([this] { return std::filesystem::is_empty(data_ + "/state"); }));
}

// The WAL lost its tail after the client died. Only the rescan can detect this.
TEST_F(NoSpace, FailedRescanIsRetried) {
  Session session(path("a.db"));
  session.run(
      "pragma journal_mode=wal; pragma wal_autocheckpoint=0; create table t(x); insert into t "
      "values('kept');");
  (void)txid("a.db");
  const auto kept = std::filesystem::file_size(backing("a.db-wal"));
  session.run("insert into t values('lost');");
  (void)txid("a.db");
  session.kill();
  fill_up();
  std::filesystem::resize_file(path("a.db-wal"), kept);
  EXPECT_TRUE(capture_->capture_now("a.db").has_error());
  disk_.heal();
  EXPECT_EQ(sql("a.db", "select * from t;"), "kept\n");
  expect_same("a.db");
}

// Until the removal is captured, the log contains commits that the database has lost.
TEST_F(NoSpace, WalRemovalIsDetectedByTheNextProcess) {
  {
    Session session(path("a.db"));
    session.run(
        "pragma journal_mode=wal; pragma wal_autocheckpoint=0; create table t(x); pragma "
        "wal_checkpoint(truncate); insert into t values(1);");
    (void)txid("a.db");
    session.kill();
  }
  const std::string image = dir_ + "/image";
  std::atomic<bool> killed{false};
  disk_.on_change([&] {
    if (std::filesystem::exists(backing("a.db-wal")) || killed.exchange(true)) return;
    std::filesystem::copy(data_, image, std::filesystem::copy_options::recursive);
  });
  ASSERT_EQ(shell("rm " + path("a.db-wal")), 0);
  disk_.on_change({});
  ASSERT_TRUE(killed);
  stop_node();
  std::filesystem::remove_all(data_);
  std::filesystem::rename(image, data_);
  start_node();
  expect_same("a.db");
  EXPECT_EQ(sql("a.db", "select count(*) from t;"), "0\n");
  EXPECT_TRUE(eventually([this] { return std::filesystem::is_empty(data_ + "/state"); }));
}

// A rescan that fails for lack of log space stays pending until this process or the next one completes it.
class FullDiskComparison : public FullDisk {
 protected:
  static std::string rows(int number) {
    return "insert into t select randomblob(3000) from generate_series(1," + std::to_string(number) + ");";
  }
  /// The data directory as a SIGKILL would leave it now, without the filler, for the next start_node().
  void kill_node() {
    const std::string image = dir_ + "/image";
    ASSERT_EQ(shell("mkdir " + image + " && cd " + data_ +
                    " && cp -a --sparse=always $(ls | grep -v filler) " + image),
              0);
    stop_node();
    ASSERT_EQ(shell("rm -r " + data_ + "/* && cp -a --sparse=always " + image + "/* " + data_ + " && rm -r " +
                    image),
              0);
  }
  /// Replaces the database while the log has no space for the new content.
  void replace_on_a_full_disk() {
    sql("a.db", "create table t(x);" + rows(20));
    sql_uncaptured("other", "create table t(x);" + rows(200));
    (void)txid("a.db");
    fill_up(0);
    ASSERT_EQ(shell("mv " + path("other") + " " + path("a.db")), 0);
    const auto database = store_->find("a.db");
    ASSERT_TRUE(eventually([&] { return !database->waiting().empty(); }));
  }
};

TEST_F(FullDiskComparison, ReplacedFileIsRescannedWhenSpaceIsFreed) {
  replace_on_a_full_disk();
  std::filesystem::remove(filler());
  EXPECT_TRUE(eventually([&] { return store_->find("a.db")->waiting().empty(); }));
  expect_same("a.db");
}

TEST_F(FullDiskComparison, ReplacedFileIsRescannedByTheNextProcess) {
  replace_on_a_full_disk();
  kill_node();
  start_node();
  expect_same("a.db");
  EXPECT_TRUE(std::filesystem::is_empty(data_ + "/state")) << "and only once";
}

// The WAL has lost captured frames, so the replicas must revert them too.
TEST_F(FullDiskComparison, TruncatedWalIsRescannedWhenSpaceIsFreed) {
  Session session(path("a.db"));
  session.run("pragma journal_mode=wal; pragma wal_autocheckpoint=0; create table t(x);" + rows(150));
  (void)txid("a.db");
  const std::uint64_t before = std::filesystem::file_size(path("a.db-wal"));
  session.run("update t set x=randomblob(3000);");
  (void)txid("a.db");
  const std::uint64_t last = std::filesystem::file_size(path("a.db-wal")) - 4096 - 24;
  fill_up(0);
  session.kill();
  // Erase the first and last frame headers. Truncating the file would free space.
  std::fstream wal(path("a.db-wal"), std::ios::binary | std::ios::in | std::ios::out);
  for (const std::uint64_t at : {before, last})
    wal.seekp(static_cast<std::streamoff>(at)).write(std::string(24, '\0').data(), 24);
  wal.close();
  EXPECT_TRUE(eventually([&] { return capture_->capture_now("a.db").has_error(); }));
  std::filesystem::remove(filler());
  EXPECT_TRUE(eventually([&] { return !capture_->capture_now("a.db").has_error(); }));
  Session next(path("a.db"));  // stays open because a WAL removal always triggers a check
  next.run("insert into t values('new');");
  EXPECT_EQ(next.run("pragma wal_checkpoint(truncate);").substr(0, 2), "0|");
  expect_same("a.db");
}

}  // namespace
}  // namespace sluice::fuse
