// Tests that a pending rescan is retried across restarts, and that a damaged change log stops only its
// database.
#include <unistd.h>

#include <filesystem>
#include <fstream>

#include "tests/integration/capture/capture_fixture.h"
#include "tests/support/fault_fs.h"
#include "tests/support/wait.h"

namespace sluice::fuse {
namespace {

using sluice::test::eventually;

class CaptureDamage : public CaptureFixture {
 protected:
  std::string log(const std::string& name) const { return data_ + "/log/" + name; }
  void damage_log(const std::string& name) {
    for (const auto& entry : std::filesystem::directory_iterator(log(name))) {
      std::fstream file(entry.path(), std::ios::binary | std::ios::in | std::ios::out);
      file << std::string(64, 'x');
    }
  }
};

TEST_F(CaptureDamage, DamagedLogStopsOneDatabase) {
  sql("a.db", "pragma journal_mode=wal; create table t(x); insert into t values('kept');");
  {
    Session killed(path("a.db"));  // leaves a WAL with the last commit
    killed.run("insert into t values('in the WAL');");
    killed.kill();
  }
  sql("b.db", "create table t(x);");
  stop_node();
  damage_log("a.db");
  start_node();
  ASSERT_TRUE(store_->is_damaged("a.db"));
  sql("b.db", "insert into t values(1);");
  expect_same("b.db");
  // Every way to change the database without capture must fail.
  EXPECT_NE(sql("a.db", "insert into t values('lost');", false), "");
  for (const char* command : {"rm -f 'a.db'", "mv 'a.db' 'c.db'", "mv 'b.db' 'a.db'", "truncate -s 0 'a.db'",
                              "rm -f 'a.db-wal'", "sh -c 'echo x > a.db-journal'"}) {
    EXPECT_NE(shell("cd '" + mountpoint_ + "' && " + command), 0) << command;
  }
  // The documented recovery procedure for a damaged change log.
  stop_node();
  std::filesystem::rename(log("a.db"), data_ + "/lost+found/a.db-log");
  start_node();
  EXPECT_EQ(sql("a.db", "select * from t;"), "kept\nin the WAL\n");
  sql("a.db", "insert into t values('new');");
  expect_same("a.db");
  expect_same("b.db");
}

/// Replaces a.db while the disk is full, so that the difference is not captured.
class OwedComparison : public CaptureDamage {
 protected:
  void SetUp() override {
    CaptureFixture::SetUp();
    stop_node();
    fs_ = &disk_;
    start_node();
    sql("a.db", "create table t(x); insert into t values('old');");
    sql_uncaptured("new.db", "create table t(x); insert into t values('new');");
    (void)txid("a.db");
    disk_.fail(test::FileOp::write, 1, ENOSPC, true);
    ASSERT_EQ(shell("mv -f '" + path("new.db") + "' '" + path("a.db") + "'"), 0);
    ASSERT_TRUE(capture_->capture_now("a.db").has_error());
  }
  void TearDown() override {
    disk_.heal();
    CaptureFixture::TearDown();
  }
  void expect_captured() {
    EXPECT_EQ(sql("a.db", "select x from t;"), "new\n");
    expect_same("a.db");
    EXPECT_TRUE(eventually([this] { return std::filesystem::is_empty(data_ + "/state"); }))
        << "its note is still there";
  }
  test::FaultFileSystem disk_;
};

TEST_F(OwedComparison, RunsAtNextStart) {
  stop_node();
  disk_.heal();
  start_node();
  expect_captured();
}

// Only the rescan marker informs the next process.
TEST_F(OwedComparison, RunsAfterAKill) {
  const std::string image = dir_ + "/image";
  std::filesystem::copy(data_, image, std::filesystem::copy_options::recursive);
  disk_.heal();
  stop_node();
  std::filesystem::remove_all(data_);
  std::filesystem::rename(image, data_);
  start_node();
  expect_captured();
}

}  // namespace
}  // namespace sluice::fuse
