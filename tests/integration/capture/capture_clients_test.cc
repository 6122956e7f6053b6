// Tests capture with more clients than FUSE workers or pool threads. On the plain path, the holder of a
// commit lock reads the wal-index through the mount, so threads that serve the mount must not wait for that
// lock.
#include <pthread.h>

#include <array>
#include <atomic>
#include <chrono>
#include <filesystem>
#include <memory>
#include <string>
#include <string_view>
#include <thread>

#include "storage/sqlite/wal_format.h"
#include "storage/sqlite/wal_reader.h"
#include "tests/integration/capture/capture_fixture.h"

namespace sluice::fuse {
namespace {

class CaptureClients : public CaptureFixture {};

TEST_F(CaptureClients, ConcurrentShortLivedClientsAreCaptured) {
  sql("a.db", "pragma journal_mode=wal; create table t(x);");
  // The last client removes -wal and -shm and the next recreates them, so captures race with opens,
  // checkpoints and removals.
  const std::string client = "for i in 1 2 3; do timeout 60 sqlite3 -bail '" + path("a.db") +
                             "' '.timeout 50000' 'insert into t values(randomblob(3000)); pragma "
                             "wal_checkpoint; select count(*) from t;' || echo failed; done";
  std::string output;
  EXPECT_EQ(shell("(for n in $(seq 24); do (" + client + ") & done; wait)", &output), 0);
  EXPECT_EQ(output.find("failed"), std::string::npos) << output;
  EXPECT_EQ(sql("a.db", "select count(*) from t;"), "72\n");
  expect_same("a.db");
  EXPECT_EQ(capture_->counters().anomalies.load(), 0u);
}

TEST_F(CaptureClients, ClientThatConnectsDuringStartupIsCaptured) {
  sql("a.db", "pragma journal_mode=wal; create table t(x);");
  stop_node();
  std::thread client;
  std::unique_ptr<Session> session;
  before_start_ = [&] {
    client = std::thread([&] {
      session = std::make_unique<Session>(path("a.db"));
      for (int i = 0; i < 20; ++i) session->run("insert into t values(1);");
    });
  };
  start_node();
  client.join();
  const auto database = store_->find("a.db");
  const auto deadline = std::chrono::steady_clock::now() + std::chrono::seconds(20);
  const auto captured = [&] {  // only whole frames, and no checkpoint runs
    return database->wal_position().frame * 4120u + 32 == std::filesystem::file_size(backing("a.db-wal"));
  };
  while (!captured() && std::chrono::steady_clock::now() < deadline) std::this_thread::yield();
  EXPECT_TRUE(captured());
}

TEST_F(CaptureClients, ConnectingClientDoesNotWaitForCapture) {
  Session session(path("a.db"));
  session.run("pragma journal_mode=wal; create table t(x); insert into t values(1);");
  txid("a.db");
  std::string output;
  {
    MutexLock capturing(store_->find("a.db")->commit_mutex());
    EXPECT_EQ(shell("timeout -s KILL 20 sqlite3 '" + path("a.db") + "' 'select x from t;'", &output), 0);
  }
  EXPECT_EQ(output, "1\n");
}

// A writer dies between its commit frame and the wal-index update. When the last client closes, SQLite
// removes the WAL, which discards that commit.
TEST_F(CaptureClients, UnpublishedCommitOfDeadWriterIsDiscardedWithTheWal) {
  sql("a.db", "pragma journal_mode=wal; create table t(x); insert into t values('before');");
  Session session(path("a.db"));
  session.run("insert into t values('published');");
  const Txid before = txid("a.db");
  {
    const auto wal = fs_->open(backing("a.db-wal"), {.write = true});
    ASSERT_FALSE(wal.has_error());
    const auto header = sqlite::read_wal_header(**wal);
    ASSERT_FALSE(header.has_error());
    Bytes last(header->page_size + sqlite::kWalFrameHeaderSize);
    const std::uint64_t size = *(*wal)->size();
    ASSERT_EQ(*(*wal)->read_at(size - last.size(), last), last.size());
    const sqlite::FrameHeader frame = sqlite::parse_frame_header(last);
    const ByteSpan page = ByteSpan(last).subspan(sqlite::kWalFrameHeaderSize);
    page.back() ^= std::byte{0xff};
    sqlite::write_frame_header(frame.pgno, frame.commit, *header, page, frame.checksum, last);
    ASSERT_FALSE((*wal)->write_at(size, last).has_error());
  }
  session.quit();
  ASSERT_FALSE(std::filesystem::exists(backing("a.db-wal")));
  EXPECT_EQ(txid("a.db"), before);
  expect_same("a.db");
}

// Replicas and halts commit through a WAL (decisions 0001 and 0011), which does not update the change
// counter.
TEST_F(CaptureClients, IdleRollbackClientSeesCommitsMadeThroughAWal) {
  sql("a.db", "create table t(i integer primary key, x); insert into t values(1, 'old');");
  Session idle(path("a.db"));
  EXPECT_EQ(idle.run("select x from t;"), "old\n");
  {
    const auto wal = fs_->open(backing("a.db-wal"), {.write = true, .create = true});
    ASSERT_FALSE(wal.has_error());
    std::array<std::byte, sqlite::kWalHeaderSize> bytes{};
    sqlite::WalHeader header;
    header.page_size = 4096;
    header.salts = {1, 2};
    sqlite::write_wal_header(header, bytes);
    ASSERT_FALSE((*wal)->write_at(0, bytes).has_error());
  }
  mount_->access().invalidate_entry("a.db-wal");
  sql("a.db", "update t set x='new';");
  ASSERT_EQ(std::filesystem::file_size(backing("a.db-wal")), sqlite::kWalHeaderSize);
  EXPECT_EQ(idle.run("select x from t;"), "new\n");
  idle.run("insert into t values(2, 'more'); pragma wal_checkpoint;");
  expect_same("a.db");
  EXPECT_EQ(sql("a.db", "select group_concat(x) from t; pragma integrity_check;"), "new,more\nok\n");
}

TEST_F(CaptureClients, WorkersDoNotWaitForIndexReadsThroughTheMount) {
  Session session(path("a.db"));
  session.run("pragma journal_mode=wal; create table t(x); insert into t values(1);");
  txid("a.db");  // opens its view of the -shm
  std::atomic<int> gates_on_workers{0};
  std::atomic<int> gates_elsewhere{0};
  std::atomic<int> appends_elsewhere{0};
  before_operation([&](const Op& op) {
    std::array<char, 16> name{};
    pthread_getname_np(pthread_self(), name.data(), name.size());
    const bool worker = std::string_view(name.data()) == "sluice-fuse";
    if (op.kind == OpKind::write && op.file == FileKind::database)
      ++(worker ? gates_on_workers : gates_elsewhere);
    if (op.kind == OpKind::write && op.file == FileKind::wal && !worker) ++appends_elsewhere;
    return 0;
  });
  session.run("insert into t values(randomblob(100000)); pragma wal_checkpoint;");
  before_operation(nullptr);
  EXPECT_GT(gates_on_workers + gates_elsewhere, 0);
  EXPECT_EQ(appends_elsewhere, 0);
  if (!mount_->access().passthrough()) {
    EXPECT_EQ(gates_on_workers, 0);
  }
}

}  // namespace
}  // namespace sluice::fuse
