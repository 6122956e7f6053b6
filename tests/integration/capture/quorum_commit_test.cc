// Tests quorum commits (decision 0010). The test simulates the other members.
#include <signal.h>

#include <set>
#include <thread>

#include "fuse/ops/write_guard.h"
#include "tests/integration/capture/capture_fixture.h"
#include "tests/support/wait.h"

namespace sluice::fuse {
namespace {

using namespace std::chrono_literals;

/// Simulates the answers of the other members.
class Members final : public storage::QuorumWaiter {
 public:
  enum class Answer { yes, no, later };

  storage::SyncMode needed(std::string_view path) const override { return {path == "free.db" ? 1u : 2u}; }
  Duration timeout() const override { return 60s; }
  Result<void> wait(const std::string& database, Txid txid, MonotonicTime deadline) override {
    MutexLock lock(mutex_);
    asked_[database] = txid;
    if (database == refused_) return make_error(Errc::unavailable, "the test refuses this database");
    ++waiting_;
    while (answer_ == Answer::later && changed_.wait_until(mutex_, deadline)) {
    }
    --waiting_;
    return answer_ == Answer::yes
               ? Result<void>()
               : Result<void>(make_error(answer_ == Answer::no ? Errc::unavailable : Errc::deadline,
                                         "the test says no"));
  }
  MonotonicTime progress_deadline(const std::string&, Txid) override { return kLongAgo; }
  // tests/integration/cluster/tree_quorum_test.py covers the changes of the tree.
  Result<void> wait_for_database(const std::string&, Txid, storage::SyncMode) override { return {}; }
  Result<void> wait_for_manifest(storage::Manifest::Cursor, storage::SyncMode) override { return {}; }
  bool are_tree_changes_cancelled() const override { return false; }

  void say(Answer answer) {
    MutexLock lock(mutex_);
    answer_ = answer;
    changed_.notify_all();
  }
  /// Refuses the commits of one database, whatever the answer for the others is.
  void refuse(const std::string& database) {
    MutexLock lock(mutex_);
    refused_ = database;
  }
  /// Returns the newest TXID for which a quorum was requested.
  Txid asked(const std::string& database) {
    MutexLock lock(mutex_);
    return asked_[database];
  }
  bool await_waiting(int commits) {
    const auto deadline = std::chrono::steady_clock::now() + 40s;
    while (std::chrono::steady_clock::now() < deadline) {
      {
        MutexLock lock(mutex_);
        if (waiting_ == commits) return true;
      }
      std::this_thread::sleep_for(1ms);
    }
    return false;
  }

 private:
  Mutex mutex_;
  CondVar changed_;
  Answer answer_ GUARDED_BY(mutex_) = Answer::yes;
  std::string refused_ GUARDED_BY(mutex_);
  int waiting_ GUARDED_BY(mutex_) = 0;
  std::map<std::string, Txid> asked_ GUARDED_BY(mutex_);
};

class QuorumCommits : public CaptureFixture {
 protected:
  void SetUp() override {
    options_.quorum = &members_;
    CaptureFixture::SetUp();
  }
  void TearDown() override {
    members_.say(Members::Answer::yes);
    CaptureFixture::TearDown();
  }
  /// Checks that a quorum was requested for every commit.
  void expect_all_asked(const std::string& name, const std::string& after) {
    EXPECT_EQ(txid(name), members_.asked(name)) << "not asked about: " << after;
  }
  std::string rows() { return sql("a.db", ".timeout 20000\nselect group_concat(x) from t;"); }

  Members members_;
};

struct Mode {
  const char* journal;
  const char* synchronous;
};

class QuorumCommitModes : public QuorumCommits, public ::testing::WithParamInterface<Mode> {
 protected:
  void open(Session& session) {
    session.run(std::string("pragma journal_mode=") + GetParam().journal + "; pragma synchronous=" +
                GetParam().synchronous + "; create table if not exists t(x); insert into t values('old');");
  }
  bool wal() const { return std::string(GetParam().journal) == "wal"; }
};

TEST_P(QuorumCommitModes, CommitIsInvisibleUntilTheQuorumAcknowledges) {
  Session writer(path("a.db"));
  open(writer);
  const auto database = store_->find("a.db");
  ASSERT_NE(database, nullptr);
  members_.say(Members::Answer::later);
  std::string answer;
  std::thread commit([&] { answer = writer.run("insert into t values('new');"); });
  EXPECT_TRUE(members_.await_waiting(1));
  EXPECT_GE(database->log().sendable(), members_.asked("a.db")) << "the members could not have it";
  const std::string seen = sql("a.db", "select group_concat(x) from t;", wal());
  if (wal()) {
    EXPECT_EQ(seen, "old\n");
  } else {
    EXPECT_NE(seen.find("locked"), std::string::npos) << seen;
  }
  members_.say(Members::Answer::yes);
  commit.join();
  EXPECT_EQ(answer, "");
  EXPECT_EQ(database->committed(), members_.asked("a.db")) << "the backup would lack the commit";
  EXPECT_EQ(rows(), "old,new\n");
  expect_all_asked("a.db", "an insert");
  writer.quit();
  expect_same("a.db");
}

// New commits are refused, as at the end of an epoch.
TEST_P(QuorumCommitModes, RefusedCommitIsRevertedWhileWritersAreStopped) {
  Session writer(path("a.db"));
  open(writer);
  members_.say(Members::Answer::later);
  std::string answer;
  std::thread commit([&] { answer = writer.run("insert into t values('refused');"); });
  EXPECT_TRUE(members_.await_waiting(1));
  capture_->refuse_commits(true);
  members_.say(Members::Answer::no);
  commit.join();
  EXPECT_NE(answer.find("disk I/O error"), std::string::npos) << answer;
  EXPECT_EQ(rows(), "old\n");
  capture_->refuse_commits(false);
  writer.quit();
  expect_same("a.db");
}

TEST_P(QuorumCommitModes, RefusedCommitFailsAndIsReverted) {
  Session writer(path("a.db"));
  open(writer);
  members_.say(Members::Answer::no);
  const std::string answer = writer.run("insert into t values('refused');");
  EXPECT_NE(answer.find("disk I/O error"), std::string::npos) << answer;
  // Reads and rolled-back transactions work without a quorum.
  EXPECT_EQ(rows(), "old\n");
  EXPECT_EQ(writer.run("begin; insert into t values('never'); rollback; select group_concat(x) from t;"),
            "old\n");
  EXPECT_NE(writer.run("insert into t values('refused');").find("disk I/O error"), std::string::npos);
  EXPECT_EQ(rows(), "old\n");
  members_.say(Members::Answer::yes);
  EXPECT_EQ(writer.run("insert into t values('next');"), "");
  EXPECT_EQ(rows(), "old,next\n");
  writer.quit();
  expect_same("a.db");
  EXPECT_EQ(capture_->counters().reconciliations.load(), 0u) << "the whole database was compared";
}

TEST_P(QuorumCommitModes, RefusedCommitOfTheLastClientIsReverted) {
  Session writer(path("a.db"));
  open(writer);
  members_.say(Members::Answer::no);
  EXPECT_NE(writer.run("insert into t values(zeroblob(100000));").find("disk I/O error"), std::string::npos);
  writer.quit();
  members_.say(Members::Answer::yes);
  EXPECT_TRUE(test::eventually([this] { return store_->find("a.db")->page_count() == 2; }));
  EXPECT_EQ(rows(), "old\n");  // rolls back a journal that the writer has left
  expect_same("a.db");
  EXPECT_EQ(capture_->counters().reconciliations.load(), 0u) << "the whole database was compared";
}

// A refused commit that is never overwritten must not reappear in WAL or journal recovery.
TEST_P(QuorumCommitModes, RefusedCommitDoesNotReappearAfterRecovery) {
  {
    Session writer(path("a.db"));
    open(writer);
    members_.say(Members::Answer::no);
    writer.run("insert into t values('refused');");
    writer.kill();
  }
  EXPECT_EQ(rows(), "old\n");
  members_.say(Members::Answer::yes);
  stop_node();
  start_node();
  EXPECT_EQ(rows(), "old\n");
  expect_same("a.db");
}

TEST_P(QuorumCommitModes, ToleratesWriterDeathDuringQuorumWait) {
  Session other(path("a.db"));
  Session writer(path("a.db"));
  open(writer);
  other.run("select * from t;");
  for (const Members::Answer decision : {Members::Answer::yes, Members::Answer::no}) {
    members_.say(Members::Answer::later);
    Session doomed(path("a.db"));
    doomed.run(std::string("pragma synchronous=") + GetParam().synchronous +
               "; begin immediate; insert into t values('indeterminate');");
    std::thread commit([&] { doomed.run("commit;"); });
    EXPECT_TRUE(members_.await_waiting(1));
    ::kill(doomed.pid(), SIGKILL);
    members_.say(decision);
    commit.join();
    members_.say(Members::Answer::yes);
    // Whatever the outcome, all clients see the same content and the members hold it.
    const std::string seen = other.run(".timeout 20000\nselect group_concat(x) from t;");
    EXPECT_EQ(rows(), seen);
    EXPECT_EQ(writer.run(".timeout 20000\ninsert into t values('next');"), "");
  }
  writer.quit();
  other.quit();
  expect_same("a.db");
  EXPECT_EQ(capture_->counters().reconciliations.load(), 0u);
}

std::string mode_name(const ::testing::TestParamInfo<Mode>& info) {
  return std::string(info.param.journal) + "_" + info.param.synchronous;
}
INSTANTIATE_TEST_SUITE_P(All, QuorumCommitModes,
                         ::testing::Values(Mode{"wal", "off"}, Mode{"wal", "normal"}, Mode{"wal", "full"},
                                           Mode{"delete", "off"}, Mode{"delete", "full"},
                                           Mode{"truncate", "off"}, Mode{"truncate", "normal"},
                                           Mode{"persist", "off"}, Mode{"persist", "extra"}),
                         mode_name);

// A primary that steps down holds SQLite's write lock. Here the blocked writer holds that lock in its place.
TEST_F(QuorumCommits, CommitRefusedAtEpochEndIsReverted) {
  Session writer(path("a.db"));
  writer.run("pragma journal_mode=wal; create table t(x); insert into t values('old');");
  const auto database = store_->find("a.db");
  ASSERT_NE(database, nullptr);
  ASSERT_TRUE(capture_->capture_now("a.db").has_value());
  const Pos before = database->pos();
  members_.say(Members::Answer::later);
  std::thread commit([&] { writer.run("insert into t values('refused');"); });
  EXPECT_TRUE(members_.await_waiting(1));
  ::kill(writer.pid(), SIGSTOP);
  members_.say(Members::Answer::no);
  while (capture_->counters().refused_commits.load() == 0) std::this_thread::sleep_for(1ms);
  class AllLocked final : public ReplicatedNames {
    bool is_replicated(std::string_view) const override { return true; }
    bool has_replicated_below(std::string_view) const override { return false; }
    bool is_replicated_entry(const std::string&) const override { return false; }
    bool is_locked(std::string_view) const override { return true; }
    bool must_see_wal_writes(std::string_view) const override { return false; }
  } names;
  WriteGuard next(names, {.allow_write_opens = true});
  next.start_serving();
  mount_->exchange_observer(next);
  EXPECT_EQ(capture_->hand_over({}), std::set<std::string>());
  const auto late = capture_->capture_now("a.db");
  ASSERT_TRUE(late.has_error());
  EXPECT_EQ(late.error().code, Errc::unavailable) << "it exists";
  EXPECT_EQ(database->pos().checksum, before.checksum);
  EXPECT_EQ(database->pos().txid.value(), before.txid.value() + 2);
  ::kill(writer.pid(), SIGKILL);
  commit.join();
  EXPECT_TRUE(mount_->stop(3000).has_value());
}

// Rewritten frames, savepoints, page sizes and WAL restarts make the end of a transaction hard to detect.
TEST_F(QuorumCommits, NoCommitIsMissed) {
  for (const char* page_size : {"512", "4096", "65536"}) {
    const std::string name = std::string(page_size) + ".db";
    Session session(path(name));
    session.run(std::string("pragma page_size=") + page_size +
                "; pragma journal_mode=wal; pragma synchronous=normal; pragma cache_size=5;");
    const char* const statements[] = {
        "create table t(id integer primary key, x);",
        "insert into t(x) select randomblob(700) from generate_series(1,300);",
        "update t set x=randomblob(700) where id%7=0;",
        "begin; update t set x=randomblob(600); update t set x=randomblob(650); commit;",
        // The first updates avoid SQLite's savepoint bug, which savepoint_test.py covers.
        "begin; update t set x=randomblob(600); update t set x=randomblob(650); savepoint s; update t set "
        "x=randomblob(700); rollback to s; "
        "insert into t(x) values(2); commit;",
        "begin; savepoint s; update t set x=randomblob(500); update t set x=randomblob(500); rollback to s; "
        "update t set x=3 where id=1; commit;",
        "pragma wal_checkpoint(restart); insert into t(x) values(4);",
        "pragma wal_checkpoint(truncate); insert into t(x) values(5);",
        // Leaves frames behind whose headers were never finished; the next commits are written over them.
        "begin; update t set x=randomblob(600); update t set x=randomblob(650); rollback;",
        "insert into t(x) values(1);",
        "insert into t(x) select randomblob(700) from generate_series(1,9);",
        "delete from t where id>20;",
        "vacuum;",
        "insert into t(x) values(6); insert into t(x) values(7);",
    };
    for (const char* statement : statements) {
      EXPECT_EQ(session.run(statement).find("rror"), std::string::npos) << statement;
      expect_all_asked(name, statement);
    }
    session.run("pragma locking_mode=exclusive; insert into t(x) values(8);");
    expect_all_asked(name, "exclusive locking");
  }
  expect_same("512.db");
  expect_same("4096.db");
  expect_same("65536.db");
}

TEST_F(QuorumCommits, PrivateWalIndexDoesNotBypassTheGate) {
  Session session(path("a.db"));
  session.run("pragma journal_mode=delete; create table t(x); insert into t values('old');");
  session.run("pragma locking_mode=exclusive; pragma journal_mode=wal; pragma synchronous=normal;");
  for (int i = 0; i < 3; ++i) {
    EXPECT_EQ(session.run("insert into t values('more');"), "");
    expect_all_asked("a.db", "an insert");
  }
  members_.say(Members::Answer::no);
  EXPECT_NE(session.run("insert into t values('refused');").find("disk I/O error"), std::string::npos);
  members_.say(Members::Answer::yes);
  EXPECT_EQ(session.run("insert into t values('next'); select group_concat(x) from t;"),
            "old,more,more,more,next\n");
  expect_all_asked("a.db", "an insert after a refusal");
  session.quit();
  expect_same("a.db");
}

TEST_F(QuorumCommits, UnjournaledWritesAreRejected) {
  sql("a.db", "create table t(x); insert into t values('old');");
  for (const char* mode : {"memory", "off"}) {
    const std::string answer =
        sql("a.db", std::string("pragma journal_mode=") + mode + "; insert into t values('new');", false);
    EXPECT_NE(answer.find("disk I/O error"), std::string::npos) << answer;
  }
  EXPECT_EQ(rows(), "old\n");
  EXPECT_EQ(
      sql("free.db",
          "pragma journal_mode=memory; create table t(x); insert into t values(1); insert into t values(2);"),
      "memory\n");
  expect_same("a.db");
}

TEST_F(QuorumCommits, MultiDatabaseTransactionIsAtomic) {
  sql("a.db", "create table t(x); insert into t values('old');");
  sql("b.db", "create table t(x); insert into t values('old');");
  Session session(path("a.db"));
  session.run("attach '" + path("b.db") + "' as b;");
  const std::string both = "begin; insert into t values('new'); insert into b.t values('new'); commit;";
  members_.say(Members::Answer::no);
  EXPECT_NE(session.run(both).find("disk I/O error"), std::string::npos);
  session.run("rollback;");
  members_.say(Members::Answer::yes);
  EXPECT_EQ(rows(), "old\n");
  EXPECT_EQ(session.run(both), "");
  EXPECT_EQ(rows(), "old,new\n");
  EXPECT_EQ(sql("b.db", "select group_concat(x) from t;"), "old,new\n");
  expect_same("a.db");
  expect_same("b.db");
}

TEST_F(QuorumCommits, PartOfARefusedTransactionStaysTentativeDespiteItsQuorum) {
  sql("a.db", "create table t(x); insert into t values('old');");
  sql("b.db", "create table t(x);");
  const Txid part = txid("a.db").next();
  members_.refuse("b.db");
  const std::string both = "begin; insert into t values('new'); insert into b.t values('new'); commit;";
  EXPECT_NE(sql("a.db", "attach '" + path("b.db") + "' as b;" + both, false).find("disk I/O error"),
            std::string::npos);
  const auto database = store_->find("a.db");
  EXPECT_TRUE(database->is_tentative(part));
  EXPECT_EQ(database->committed(), part.next()) << "the backup must take the rollback";
  EXPECT_EQ(rows(), "old\n");
}

// The commits outnumber the workers and disk threads, so neither may wait for the network.
TEST_F(QuorumCommits, WaitingCommitsDoNotBlockOtherDatabases) {
  constexpr int kDatabases = 24;
  std::vector<std::unique_ptr<Session>> sessions;
  for (int i = 0; i < kDatabases; ++i) {
    sessions.push_back(std::make_unique<Session>(path(std::to_string(i) + ".db")));
    const char* mode = i % 3 == 0 ? "delete" : "wal";
    sessions.back()->run(std::string("pragma journal_mode=") + mode + "; create table t(x);");
  }
  sql("free.db", "pragma journal_mode=wal; create table t(x);");
  members_.say(Members::Answer::later);
  std::vector<std::thread> commits;
  std::atomic<int> failed{0};
  for (auto& session : sessions)
    commits.emplace_back(
        [&session, &failed] { failed += session->run("insert into t values(1);").empty() ? 0 : 1; });
  EXPECT_TRUE(members_.await_waiting(kDatabases));
  const Txid before = txid("free.db");
  sql("free.db", "insert into t values(1);");
  EXPECT_GT(txid("free.db"), before);
  members_.say(Members::Answer::yes);
  for (std::thread& commit : commits) commit.join();
  EXPECT_EQ(failed, 0);
}

}  // namespace
}  // namespace sluice::fuse
