// Tests Database: change sets are minimal and complete, the rolling checksum matches the pages, and reopening
// restores the position, bytes and checksums.
#include "storage/database.h"

#include <gtest/gtest.h>
#include <stdlib.h>

#include <filesystem>
#include <map>
#include <random>

#include "storage/ltx/checksum.h"
#include "storage/ltx/decoder.h"
#include "tests/support/fault_fs.h"

namespace sluice::storage {
namespace {

constexpr std::uint32_t kPageSize = 1024;

class DatabaseTest : public ::testing::Test {
 protected:
  void SetUp() override {
    char path[] = "/tmp/sluice-database-XXXXXX";
    ASSERT_NE(mkdtemp(path), nullptr);
    dir_ = path;
    open();
  }
  void TearDown() override {
    database_.reset();
    std::filesystem::remove_all(dir_);
  }

  void open(std::uint64_t segment_size = 64u << 20) {
    database_.reset();
    Database::Options options;
    options.log.segment_size = segment_size;
    auto opened = Database::open(real_file_system(), "app.db", dir_ + "/log", dir_ + "/checksums",
                                 system_clock(), options);
    ASSERT_TRUE(opened.has_value()) << opened.error().to_string();
    database_ = *opened;
  }

  // The model of the database's expected content.
  void fill(std::uint32_t pgno, unsigned seed, std::uint32_t page_size = kPageSize) {
    std::mt19937 random(seed);
    Bytes page(page_size);
    for (auto& b : page) b = static_cast<std::byte>(random());
    pages_[pgno] = page;
  }
  Checksum model_checksum() const {
    Checksum sum = kEmptyChecksum;
    for (const auto& [pgno, page] : pages_) sum = ltx::toggle(sum, ltx::page_checksum(Pgno(pgno), page));
    return sum;
  }

  Result<std::optional<Pos>> commit(std::vector<std::uint32_t> changed, std::uint32_t size,
                                    std::uint32_t page_size = kPageSize) {
    std::vector<Pgno> pages;
    for (const auto p : changed) pages.emplace_back(p);
    reads_ = 0;
    const auto read = [this](Pgno pgno) -> Result<ByteView> {
      ++reads_;
      return ByteView(pages_.at(pgno.value()));
    };
    const auto read_old = [this](Pgno pgno) -> Result<ByteView> {
      const auto old = old_pages_.find(pgno.value());
      return old != old_pages_.end() ? Result<ByteView>(old->second) : make_error(Errc::not_found, "gone");
    };
    MutexLock lock(database_->commit_mutex());
    return database_->commit(CommitInput{page_size, size, pages, read, read_old, {}}, Epoch(1), NodeId(7));
  }

  std::vector<std::uint32_t> pages_of(Txid txid) {
    std::vector<std::uint32_t> found;
    auto handle = database_->log().find(txid);
    EXPECT_TRUE(handle.has_value());
    const auto source = [&](std::uint64_t offset, ByteSpan out) -> Result<void> {
      TRY_ASSIGN(const std::size_t n, handle->file->read_at(handle->offset + offset, out));
      if (n != out.size()) return make_error(Errc::corrupt, "short");
      return {};
    };
    auto decoded = ltx::decode(source, handle->info.length, [&](Pgno pgno, ByteView page) -> Result<void> {
      EXPECT_TRUE(std::equal(page.begin(), page.end(), pages_.at(pgno.value()).begin()));
      found.push_back(pgno.value());
      return {};
    });
    EXPECT_TRUE(decoded.has_value());
    return found;
  }

  std::string dir_;
  std::shared_ptr<Database> database_;
  std::map<std::uint32_t, Bytes> pages_;
  std::map<std::uint32_t, Bytes> old_pages_;  ///< for pages whose checksum is not known; usually gone
  int reads_ = 0;
};

TEST_F(DatabaseTest, FirstChangeSetIsASnapshotOfEverything) {
  for (std::uint32_t p = 1; p <= 5; ++p) fill(p, p);
  const auto made = commit({2}, 5);
  ASSERT_TRUE(made.has_value()) << made.error().to_string();
  ASSERT_TRUE(made->has_value());
  EXPECT_EQ((*made)->txid, Txid(1));
  EXPECT_EQ((*made)->checksum, model_checksum());
  EXPECT_EQ(pages_of(Txid(1)), (std::vector<std::uint32_t>{1, 2, 3, 4, 5}));
}

TEST_F(DatabaseTest, OmitsUnchangedPagesAndEmptyChangeSets) {
  for (std::uint32_t p = 1; p <= 5; ++p) fill(p, p);
  ASSERT_TRUE(commit({}, 5)->has_value());
  fill(3, 33);
  ASSERT_TRUE(commit({2, 3, 4}, 5)->has_value());
  EXPECT_EQ(pages_of(Txid(2)), (std::vector<std::uint32_t>{3}));
  EXPECT_EQ(database_->pos().checksum, model_checksum());
  const auto nothing = commit({1, 2, 3, 4, 5}, 5);
  ASSERT_TRUE(nothing.has_value());
  EXPECT_FALSE(nothing->has_value());
  EXPECT_EQ(database_->pos().txid, Txid(2));
}

TEST_F(DatabaseTest, GrowthIncludesUnwrittenPages) {
  for (std::uint32_t p = 1; p <= 9; ++p) fill(p, p);
  ASSERT_TRUE(commit({}, 4)->has_value());
  fill(9, 99);
  ASSERT_TRUE(commit({9}, 9)->has_value());
  EXPECT_EQ(pages_of(Txid(2)), (std::vector<std::uint32_t>{5, 6, 7, 8, 9}));
  EXPECT_EQ(database_->pos().checksum, model_checksum());
}

TEST_F(DatabaseTest, ShrinkingRemovesPageChecksums) {
  for (std::uint32_t p = 1; p <= 600; ++p) fill(p, p);
  ASSERT_TRUE(commit({}, 600)->has_value());
  fill(1, 1000);
  for (std::uint32_t p = 11; p <= 600; ++p) pages_.erase(p);
  ASSERT_TRUE(commit({1}, 10)->has_value());
  EXPECT_EQ(database_->pos().checksum, model_checksum());
  EXPECT_EQ(database_->page_count(), 10u);
}

TEST_F(DatabaseTest, PageSizeChangeReplacesEverything) {
  for (std::uint32_t p = 1; p <= 8; ++p) fill(p, p);
  ASSERT_TRUE(commit({}, 8)->has_value());
  pages_.clear();
  for (std::uint32_t p = 1; p <= 3; ++p) fill(p, p + 50, 4096);
  ASSERT_TRUE(commit({}, 3, 4096)->has_value());
  EXPECT_EQ(database_->pos().checksum, model_checksum());
  EXPECT_EQ(database_->page_size(), 4096u);
  fill(2, 777, 4096);
  ASSERT_TRUE(commit({2}, 3, 4096)->has_value());
  EXPECT_EQ(database_->pos().checksum, model_checksum());
}

// Otherwise a loss of power leaves a log that a replica cannot replay into its file: checksums without a
// checkpoint, and no change set that has every page.
TEST_F(DatabaseTest, SnapshotEndsTheMarkOfADiscardedCommitWithItsTxid) {
  fill(1, 1);
  ASSERT_TRUE(commit({}, 1)->has_value());
  fill(1, 2);
  RecordInfo base;
  base.epoch = Epoch(2);
  base.min_txid = Txid(1);
  base.pos = Pos{Txid(1), model_checksum()};
  base.page_size = kPageSize;
  base.commit = 1;
  MutexLock lock(database_->commit_mutex());
  database_->mark_tentative();
  ASSERT_TRUE(database_->is_tentative());
  ASSERT_TRUE(database_->rebase(base, [&](Pgno) { return base.pos.checksum; }).has_value());
  EXPECT_FALSE(database_->is_tentative());
}

TEST_F(DatabaseTest, PageSizeChangeIsDurableBeforeChecksumsReset) {
  sluice::test::FaultFileSystem fs;
  const auto opened =
      Database::open(fs, "other.db", dir_ + "/other-log", dir_ + "/other-checksums", system_clock(), {});
  ASSERT_TRUE(opened.has_value());
  database_ = *opened;
  for (std::uint32_t p = 1; p <= 5; ++p) fill(p, p);
  ASSERT_TRUE(commit({}, 5)->has_value());
  ASSERT_FALSE(database_->maintain({}, Database::Checkpoint::now).has_error());
  for (std::uint32_t p = 1; p <= 2; ++p) fill(p, p, 4096);
  fs.fail(sluice::test::FileOp::sync, 1, EIO);
  EXPECT_TRUE(commit({}, 2, 4096).has_error());
  EXPECT_TRUE(database_->log().flush().has_error()) << "the first sync was not the log's";
  database_.reset();
}

// A new page size resets the checksums after the point of no return.
TEST_F(DatabaseTest, FullDiskDuringPageSizeChangeIsRecoverable) {
  sluice::test::FaultFileSystem fs;
  int stopped = 0;
  for (int n = 1;; ++n) {
    const std::string at = dir_ + "/" + std::to_string(n);
    const auto reopen = [&] {
      database_.reset();
      auto opened = Database::open(fs, "other.db", at + "-log", at + "-checksums", system_clock(), {});
      ASSERT_TRUE(opened.has_value()) << opened.error().to_string();
      database_ = *opened;
    };
    reopen();
    pages_.clear();
    for (std::uint32_t p = 1; p <= 5; ++p) fill(p, p);
    ASSERT_TRUE(commit({}, 5)->has_value());
    pages_.clear();
    for (std::uint32_t p = 1; p <= 3; ++p) fill(p, p + 50, 4096);
    const int before = fs.count(sluice::test::FileOp::write);
    fs.fail(sluice::test::FileOp::write, n, ENOSPC, true);
    (void)commit({}, 3, 4096);
    const bool reached = fs.count(sluice::test::FileOp::write) - before >= n;
    fs.heal();
    if (commit({}, 3, 4096).has_error()) {
      EXPECT_NE(database_->fault(), "");
      ++stopped;
      reopen();
    }
    old_pages_ = pages_;
    fill(2, 777, 4096);
    const auto made = commit({2}, 3, 4096);
    ASSERT_TRUE(made.has_value()) << "write " << n << ": " << made.error().to_string();
    EXPECT_EQ(database_->pos().checksum, model_checksum()) << "write " << n;
    if (!reached) break;
  }
  EXPECT_LE(stopped, 1) << "only the header of the side file may stop it, and it is preallocated";
  database_.reset();
}

TEST_F(DatabaseTest, WaitsWhileTheDiskIsFull) {
  EXPECT_EQ(database_->waiting(), "");
  database_->note_attempt(make_error(Errc::io, "something else"));
  EXPECT_EQ(database_->waiting(), "");
  database_->note_attempt(make_error(Errc::no_space, "no space"));
  EXPECT_EQ(database_->waiting(), "no space");
  database_->note_attempt(make_error(Errc::io, "something else"));
  EXPECT_EQ(database_->waiting(), "no space");
  database_->note_attempt({});
  EXPECT_EQ(database_->waiting(), "");
}

TEST_F(DatabaseTest, TxidContinuesAcrossDeletionAndRecreation) {
  fill(1, 1);
  fill(2, 2);
  ASSERT_TRUE(commit({}, 2)->has_value());
  pages_.clear();
  ASSERT_TRUE(commit({}, 0)->has_value());
  EXPECT_EQ(database_->pos(), (Pos{Txid(2), kEmptyChecksum}));
  EXPECT_TRUE(database_->deleted());
  fill(1, 5);
  ASSERT_TRUE(commit({1}, 1)->has_value());
  EXPECT_EQ(database_->pos(), (Pos{Txid(3), model_checksum()}));
}

TEST_F(DatabaseTest, LockPageIsNeverPartOfAChangeSet) {
  // With 65536-byte pages the lock page is 16385: a database just beyond it, with all pages but three known
  // to be zero.
  const std::uint32_t size = 65536;
  const std::uint32_t lock = lock_page(size).value();
  Bytes zero(size);
  fill(1, 1, size);
  std::vector<Pgno> none;
  bool asked_for_lock_page = false;
  const auto read = [&](Pgno pgno) -> Result<ByteView> {
    if (pgno.value() == lock) asked_for_lock_page = true;
    if (pgno.value() == 1) return ByteView(pages_.at(1));
    return ByteView(zero);
  };
  const auto read_old = [](Pgno) -> Result<ByteView> { return make_error(Errc::not_found, "gone"); };
  {
    MutexLock guard(database_->commit_mutex());
    const auto made =
        database_->commit(CommitInput{size, lock + 2, none, read, read_old, {}}, Epoch(1), NodeId(7));
    ASSERT_TRUE(made.has_value()) << made.error().to_string();
  }
  EXPECT_FALSE(asked_for_lock_page);
  Checksum expected = kEmptyChecksum;
  for (std::uint32_t p = 1; p <= lock + 2; ++p) {
    if (p != lock)
      expected = ltx::toggle(expected,
                             ltx::page_checksum(Pgno(p), p == 1 ? ByteView(pages_.at(1)) : ByteView(zero)));
  }
  EXPECT_EQ(database_->pos().checksum, expected);
}

TEST_F(DatabaseTest, ReopenRestoresPositionAndChecksums) {
  std::mt19937 random(4);
  for (std::uint32_t p = 1; p <= 50; ++p) fill(p, p);
  ASSERT_TRUE(commit({}, 50)->has_value());
  for (unsigned i = 0; i < 100; ++i) {
    const auto p = static_cast<std::uint32_t>(1 + random() % 50);
    fill(p, 1000 + i);
    ASSERT_TRUE(commit({p}, 50)->has_value());
    if (i == 40) {
      ASSERT_FALSE(database_->maintain({}, Database::Checkpoint::now).has_error());
    }
  }
  const Pos before = database_->pos();
  // The side file as a crash could leave it: entries changed after the checkpoint are old or lost.
  open();
  EXPECT_EQ(database_->pos(), before);
  MutexLock lock(database_->commit_mutex());
  for (const auto& [pgno, page] : pages_) {
    EXPECT_EQ(database_->checksums().get(Pgno(pgno)), ltx::page_checksum(Pgno(pgno), page)) << pgno;
  }
}

// I2: maintenance does not know whether the WAL of the captured commits is synced.
TEST_F(DatabaseTest, MaintenanceReleasesNothing) {
  for (std::uint32_t p = 1; p <= 6; ++p) fill(p, p);
  ASSERT_TRUE(commit({}, 6)->has_value());
  ASSERT_FALSE(database_->sync().has_error());
  fill(2, 22);
  ASSERT_TRUE(commit({2}, 6)->has_value());
  fill(3, 33);
  ASSERT_TRUE(commit({3}, 6)->has_value());
  for (const auto checkpoint : {Database::Checkpoint::none, Database::Checkpoint::now}) {
    ASSERT_FALSE(database_->maintain({}, checkpoint).has_error());
    EXPECT_EQ(database_->log().sendable(), Txid(1));
    EXPECT_EQ(database_->log().released(), Txid(1)) << "the WAL is not synced yet";
  }
  ASSERT_FALSE(database_->sync(Txid(2)).has_error());
  EXPECT_EQ(database_->log().sendable(), Txid(2));
  ASSERT_FALSE(database_->sync().has_error());
  EXPECT_EQ(database_->log().sendable(), Txid(3));
}

// A rollback-mode transaction is reverted because its journal could not be removed.
TEST_F(DatabaseTest, RevertedTransactionShipsWithItsReversal) {
  open(1);  // every record would have a segment of its own
  for (std::uint32_t p = 1; p <= 5; ++p) fill(p, p);
  ASSERT_TRUE(commit({}, 5)->has_value());
  ASSERT_FALSE(database_->sync().has_error());
  const Pos before = database_->pos();
  const auto old_pages = pages_;
  database_->log().hold(Txid(2));
  fill(2, 22);
  fill(6, 66);
  ASSERT_TRUE(commit({2, 6}, 6)->has_value());
  ASSERT_FALSE(database_->sync().has_error());
  EXPECT_EQ(database_->log().sendable(), Txid(1));
  EXPECT_EQ(database_->log().find(Txid(2))->info.pos.txid, Txid(2));
  pages_ = old_pages;
  ASSERT_TRUE(commit({2}, 5)->has_value());
  EXPECT_TRUE(database_->log().release_hold());
  ASSERT_FALSE(database_->sync().has_error());
  const Pos after = database_->pos();
  EXPECT_EQ(after, (Pos{Txid(3), before.checksum}));
  fill(4, 44);
  ASSERT_TRUE(commit({4}, 5)->has_value());
  for (int round = 0; round < 2; ++round) {
    const auto both = database_->log().find(Txid(2));
    ASSERT_TRUE(both.has_value()) << both.error().to_string();
    EXPECT_EQ(both->info.min_txid, Txid(2));
    EXPECT_EQ(both->info.pre, before);
    EXPECT_EQ(both->info.pos, after);
    EXPECT_EQ(both->info.commit, 5u);
    EXPECT_EQ(pages_of(Txid(2)), std::vector<std::uint32_t>{2}) << "with its old content";
    EXPECT_EQ(database_->log().find(Txid(3))->info.min_txid, Txid(3))
        << "for a replica with the first record";
    EXPECT_EQ(database_->log().find(Txid(4))->info.min_txid, Txid(4));
    EXPECT_EQ(pages_of(Txid(4)), std::vector<std::uint32_t>{4});
    EXPECT_EQ(std::distance(std::filesystem::directory_iterator(dir_ + "/log"), {}), 3);
    open(1);
  }
}

TEST_F(DatabaseTest, RevertsFirstTransactionAndPageSizeChange) {
  database_->log().hold(Txid(1));
  for (std::uint32_t p = 1; p <= 5; ++p) fill(p, p);
  ASSERT_TRUE(commit({}, 5)->has_value());
  pages_.clear();
  ASSERT_TRUE(commit({}, 0)->has_value());
  EXPECT_TRUE(database_->log().release_hold());
  const auto nothing = database_->log().find(Txid(1));
  ASSERT_TRUE(nothing.has_value()) << nothing.error().to_string();
  EXPECT_EQ(nothing->info.pos, (Pos{Txid(2), kEmptyChecksum}));
  EXPECT_EQ(nothing->info.commit, 0u);
  EXPECT_TRUE(pages_of(Txid(1)).empty());

  for (std::uint32_t p = 1; p <= 5; ++p) fill(p, p);
  ASSERT_TRUE(commit({}, 5)->has_value());
  const Pos before = database_->pos();
  const auto old_pages = pages_;
  database_->log().hold(Txid(4));
  pages_.clear();
  for (std::uint32_t p = 1; p <= 2; ++p) fill(p, p, 4096);
  ASSERT_TRUE(commit({}, 2, 4096)->has_value());
  pages_ = old_pages;
  ASSERT_TRUE(commit({}, 5)->has_value());
  EXPECT_TRUE(database_->log().release_hold());
  const auto both = database_->log().find(Txid(4));
  ASSERT_TRUE(both.has_value()) << both.error().to_string();
  EXPECT_EQ(both->info.pre, before);
  EXPECT_EQ(both->info.pos, (Pos{Txid(5), before.checksum}));
  EXPECT_EQ(both->info.page_size, kPageSize);
  EXPECT_EQ(pages_of(Txid(4)), (std::vector<std::uint32_t>{1, 2, 3, 4, 5}));
}

TEST_F(DatabaseTest, LostChecksumFileIsRebuiltFromOldContent) {
  for (std::uint32_t p = 1; p <= 6; ++p) fill(p, p);
  ASSERT_TRUE(commit({}, 6)->has_value());
  ASSERT_FALSE(database_->maintain({}, Database::Checkpoint::now).has_error());
  const auto old_pages = pages_;
  database_.reset();
  // A header that is damaged, not a file that is missing: the caller must notice.
  std::filesystem::resize_file(dir_ + "/checksums", 10);
  open();
  fill(4, 44);
  std::vector<Pgno> changed{Pgno(4)};
  const auto read = [this](Pgno pgno) -> Result<ByteView> { return ByteView(pages_.at(pgno.value())); };
  const auto read_old = [&](Pgno pgno) -> Result<ByteView> { return ByteView(old_pages.at(pgno.value())); };
  {
    MutexLock lock(database_->commit_mutex());
    const auto made =
        database_->commit(CommitInput{kPageSize, 6, changed, read, read_old, {}}, Epoch(1), NodeId(7));
    ASSERT_TRUE(made.has_value()) << made.error().to_string();
  }
  EXPECT_EQ(database_->pos().checksum, model_checksum());
}

TEST_F(DatabaseTest, FailedReadLeavesPositionAndLogUnchanged) {
  for (std::uint32_t p = 1; p <= 5; ++p) fill(p, p);
  ASSERT_TRUE(commit({}, 5)->has_value());
  const Pos before = database_->pos();
  fill(2, 22);
  fill(4, 44);
  std::vector<Pgno> changed{Pgno(2), Pgno(4)};
  const auto read = [this](Pgno pgno) -> Result<ByteView> {
    if (pgno == Pgno(4)) return make_error(Errc::io, "injected");
    return ByteView(pages_.at(pgno.value()));
  };
  const auto read_old = [](Pgno) -> Result<ByteView> { return make_error(Errc::not_found, "gone"); };
  {
    MutexLock lock(database_->commit_mutex());
    const auto made =
        database_->commit(CommitInput{kPageSize, 5, changed, read, read_old, {}}, Epoch(1), NodeId(7));
    ASSERT_TRUE(made.has_error());
    EXPECT_EQ(made.error().code, Errc::io);
  }
  EXPECT_EQ(database_->pos(), before);
  ASSERT_TRUE(commit({2, 4}, 5)->has_value());
  EXPECT_EQ(database_->pos(), (Pos{Txid(2), model_checksum()}));
  open();
  EXPECT_EQ(database_->pos(), (Pos{Txid(2), model_checksum()}));
}

}  // namespace
}  // namespace sluice::storage
