// The components of capture that read files. SQLite writes the backing files directly, without a mount.
#include <gtest/gtest.h>
#include <sqlite3.h>

#include "storage/capture/file_capture.h"
#include "tests/support/temp_dir.h"

namespace sluice::storage {
namespace {

struct CapturePipelineTest : testing::Test {
  void SetUp() override {
    ASSERT_EQ(sqlite3_open(files.path().c_str(), &db), SQLITE_OK);
    sql("PRAGMA page_size=512; PRAGMA synchronous=OFF; CREATE TABLE t(x)");
    ASSERT_TRUE(pipeline.recover("").has_value());
  }
  void TearDown() override {
    pool.stop();
    sqlite3_close(db);
  }
  /// Reads the captured page into `page`.
  Result<void> read_page(std::uint32_t pgno) {
    MutexLock lock(pipeline.database().commit_mutex());
    return pipeline.database().page_source()->read_page(Pgno(pgno), page);
  }
  /// The database file's present page at `offset`.
  ByteView own_page(std::uint64_t offset) {
    EXPECT_TRUE((*files.open(""))->read_at(offset, page).has_value());
    return page;
  }
  void sql(const char* text) { ASSERT_EQ(sqlite3_exec(db, text, nullptr, nullptr, nullptr), SQLITE_OK); }
  /// Switches to WAL mode and commits one uncaptured transaction. Returns its end.
  sqlite::WalPosition commit_to_wal() {
    sql("PRAGMA journal_mode=WAL; SELECT * FROM t");
    EXPECT_TRUE(pipeline.recover("the journal mode changed").has_value());
    sql("INSERT INTO t VALUES(randomblob(100000))");
    return last_commit_in_wal(files, {}).value();
  }
  void damage_frame(std::uint32_t frame, std::size_t offset) {
    const auto wal = store->fs().open(files.path("-wal"), {.write = true});
    ASSERT_TRUE(
        (*wal)->write_at(sqlite::frame_offset(512, frame) + offset, as_bytes("garbage!")).has_value());
  }
  bool marked(Marker kind) { return *store->markers().exists(kind, "a.db"); }
  std::unique_ptr<Store> open_store() {
    StoreOptions store_options;
    store_options.data_dir = dir.path();
    return *Store::open(real_file_system(), system_clock(), store_options);
  }

  test::TempDir dir;
  std::unique_ptr<Store> store = open_store();
  ThreadPool pool{"test", 1};
  PipelineOptions options;
  CaptureCounters counters;
  CaptureContext context{*store, pool, options, counters};
  std::shared_ptr<CapturePipeline> shared =
      std::make_shared<CapturePipeline>(context, *store->open_database("a.db"));
  CapturePipeline& pipeline = *shared;
  std::shared_ptr<CaptureScheduler> scheduler = std::make_shared<CaptureScheduler>(context, shared);
  QuorumCommit quorum{context, pipeline};
  FileCapture file{context, pipeline, *scheduler, quorum};
  Bytes page = Bytes(512);
  DatabaseFiles& files = pipeline.files();
  sqlite3* db = nullptr;
};

TEST_F(CapturePipelineTest, BufferedAndStreamedBatchesHaveTheSamePages) {
  const auto end = commit_to_wal();
  for (const std::uint64_t buffer_bytes : {0u, 1u << 20}) {
    WalCursor cursor(counters);
    cursor.follow(*sqlite::read_wal_header(*files.wal()));
    FrameReader reader(files, cursor, counters, buffer_bytes);
    ASSERT_TRUE(reader.read_batch(end.frame, end.checksum).has_value());
    ASSERT_GT(reader.batch().entries.size(), 150u);
    for (std::size_t i = 0; i < reader.batch().entries.size(); ++i) {
      Bytes expected(512);
      ASSERT_TRUE(reader.read_page(reader.batch().entries[i].frame, expected).has_value());
      const ByteView batched = *reader.batch_page(i);
      ASSERT_EQ(Bytes(batched.begin(), batched.end()), expected);
    }
  }
}

TEST_F(CapturePipelineTest, FrameReaderRejectsIncompleteAndDamagedBatches) {
  const auto end = commit_to_wal();
  WalCursor cursor(counters);
  cursor.follow(*sqlite::read_wal_header(*files.wal()));
  FrameReader reader(files, cursor, counters, 0);
  EXPECT_TRUE(reader.read_batch(1, (*reader.header(1))->checksum).has_error());  // not a commit frame
  EXPECT_TRUE(reader.read_batch(end.frame + 1, end.checksum).has_error());
  EXPECT_TRUE(reader.read_batch(end.frame, {}).has_error());
  damage_frame(2, 100);
  EXPECT_TRUE(reader.read_batch(end.frame, end.checksum).has_error());
  EXPECT_EQ(counters.anomalies, 4u);
  damage_frame(1, 8);  // the salts
  EXPECT_FALSE(*reader.try_read_page(1, page));
}

TEST_F(CapturePipelineTest, PagesAreReadAsOfTheCapturedPosition) {
  commit_to_wal();
  ASSERT_TRUE(pipeline.capture_committed().has_value());
  sql("INSERT INTO t VALUES(randomblob(5000))");
  ASSERT_TRUE(read_page(1).has_value());
  EXPECT_EQ(load_be<std::uint32_t>(page.data() + 28), pipeline.database().page_count());
}

TEST_F(CapturePipelineTest, BackfillIsRefusedWhileLivenessIsUnknown) {
  commit_to_wal();
  files.set_shm_state(ShmState::present);
  EXPECT_TRUE(file.change({512, page}, [] { return 0; }).has_error());
}

TEST_F(CapturePipelineTest, JournalPagesStayUnreadableUntilTheTransactionEnds) {
  ASSERT_TRUE(pipeline.begin_journal());
  for (const std::uint64_t offset : {0u, 512u})
    ASSERT_EQ(*file.change({offset, own_page(offset)}, [] { return 0; }), 0);
  sql("INSERT INTO t VALUES(1)");
  ASSERT_EQ(*pipeline.prepare_journal_commit(), 0);
  EXPECT_TRUE(read_page(2).has_error());
  EXPECT_EQ(*pipeline.end_journal(true, [] { return 0; }), 0);
  EXPECT_TRUE(read_page(2).has_value());
}

TEST_F(CapturePipelineTest, RescanMarkerStaysUntilEveryReasonIsCleared) {
  pipeline.expect_replacement(true);
  ASSERT_EQ(*file.change({512, own_page(512), 1}, [] { return 0; }), 0);
  ASSERT_TRUE(pipeline.state().has_unjournaled_writes);
  ASSERT_TRUE(*file.capture_deferred(-1, false));
  ASSERT_TRUE(pipeline.make_durable().has_value());
  EXPECT_TRUE(marked(Marker::rescan));
  pipeline.expect_replacement(false);
  ASSERT_TRUE(pipeline.make_durable().has_value());
  EXPECT_FALSE(marked(Marker::rescan));
}

TEST_F(CapturePipelineTest, FailedSyncIsPermanentAndRecorded) {
  pipeline.stop_after_failed_sync(make_error(Errc::io, "injected"));
  EXPECT_TRUE(pipeline.make_durable().has_error());
  EXPECT_TRUE(marked(Marker::sync_failed));
}

}  // namespace
}  // namespace sluice::storage
