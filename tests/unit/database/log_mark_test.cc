// Tests the log mark, from which the next process in the same boot starts reading the log. No kill may leave
// a page with a wrong checksum.
#include "storage/log/log_mark.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <filesystem>
#include <map>
#include <random>

#include "base/log.h"
#include "storage/boot.h"
#include "storage/database.h"
#include "storage/ltx/checksum.h"
#include "tests/support/fault_fs.h"
#include "tests/support/temp_dir.h"

namespace sluice::storage {
namespace {

using sluice::test::FaultFileSystem;
using sluice::test::FileOp;
using Pages = std::map<std::uint32_t, Bytes>;

constexpr std::uint64_t kMarksAt[] = {1024, 3072};

class LogMarkTest : public testing::Test {
 protected:
  LogMarkTest() {
    options_.mark_bytes = 16 * 1024;
    set_boot_number_for_tests(boot_);
  }
  ~LogMarkTest() override { set_boot_number_for_tests(0); }

  std::string log_dir() const { return temp_.file("log"); }
  std::string sums_path() const { return temp_.file("checksums"); }

  /// Reopens the database as after a SIGKILL.
  void open() {
    database_.reset();
    auto opened = Database::open(fs_, "app.db", log_dir(), sums_path(), system_clock(), options_);
    ASSERT_TRUE(opened.has_value()) << opened.error().to_string();
    database_ = *opened;
  }
  void restart_machine() { set_boot_number_for_tests(++boot_); }

  static Bytes content(std::uint64_t seed, std::uint32_t page_size) {
    std::mt19937_64 random(seed);
    Bytes page(page_size);
    for (auto& b : page) b = static_cast<std::byte>(random());
    return page;
  }
  static Checksum checksum_of(const Pages& pages) {
    Checksum sum = kEmptyChecksum;
    for (const auto& [pgno, page] : pages) sum = ltx::toggle(sum, ltx::page_checksum(Pgno(pgno), page));
    return sum;
  }

  /// Commits `pages`. Records the expected state first because the log may keep the record even on failure.
  Result<void> commit(const Pages& pages, std::uint32_t page_size) {
    const Pages before = history_[database_->pos().txid.value()];
    std::vector<Pgno> changed;
    for (const auto& [pgno, page] : pages) changed.emplace_back(pgno);
    const auto read = [&](Pgno pgno) -> Result<ByteView> { return ByteView(pages.at(pgno.value())); };
    const auto read_old = [&](Pgno pgno) -> Result<ByteView> { return ByteView(before.at(pgno.value())); };
    history_[database_->pos().txid.value() + 1] = pages;
    MutexLock lock(database_->commit_mutex());
    const auto made = database_->commit(
        CommitInput{page_size, static_cast<std::uint32_t>(pages.size()), changed, read, read_old, {}},
        Epoch(1), NodeId(7));
    return made.has_error() ? Result<void>(made.error()) : Result<void>();
  }
  Result<void> commit_some(int number, std::uint32_t pages = 16) {
    for (int i = 0; i < number; ++i) {
      Pages next = history_[database_->pos().txid.value()];
      for (std::uint32_t p = 1; p <= pages; ++p)
        if (!next.contains(p) || p % 4 == 1) next[p] = content(++seed_, 1024);
      TRY(commit(next, 1024));
    }
    return {};
  }
  Result<void> rebase(const Pages& pages) {
    RecordInfo base;
    base.epoch = Epoch(1);
    base.pre = database_->pos();
    base.min_txid = base.pre.txid.next();
    base.pos = Pos{base.min_txid, checksum_of(pages)};
    base.page_size = 1024;
    base.commit = static_cast<std::uint32_t>(pages.size());
    history_[base.pos.txid.value()] = pages;
    MutexLock lock(database_->commit_mutex());
    return database_->rebase(base,
                             [&](Pgno pgno) { return ltx::page_checksum(pgno, pages.at(pgno.value())); });
  }

  /// Checks that the position is in the history and all known checksums are correct. Returns their number.
  std::size_t check() {
    const Pages& pages = history_[database_->pos().txid.value()];
    EXPECT_EQ(database_->pos().checksum, checksum_of(pages));
    std::size_t known = 0;
    MutexLock lock(database_->commit_mutex());
    for (const auto& [pgno, page] : pages) {
      const Checksum sum = database_->checksums().get(Pgno(pgno));
      if (sum == Checksum{}) continue;
      ++known;
      EXPECT_EQ(sum, ltx::page_checksum(Pgno(pgno), page))
          << "page " << pgno << " at " << database_->pos().txid.value();
    }
    for (auto p = static_cast<std::uint32_t>(pages.size()) + 1; p < 80; ++p)
      EXPECT_EQ(database_->checksums().get(Pgno(p)), Checksum{}) << "page " << p << ", behind the end";
    return known;
  }
  int reads_of_open() {
    const int before = fs_.count(FileOp::read);
    open();
    return fs_.count(FileOp::read) - before;
  }
  void overwrite(const std::string& path, std::uint64_t at, ByteView bytes) {
    const auto file = real_file_system().open(path, {.write = true});
    ASSERT_TRUE(file.has_value());
    ASSERT_FALSE((*file)->write_at(at, bytes).has_error());
  }
  Bytes marks() const {
    Bytes file = *read_file(real_file_system(), sums_path(), 1u << 30);
    file.resize(std::max<std::size_t>(
        file.size(), kMarksAt[1] + kStoredMarkSize));  // a process may have died before it wrote so far
    Bytes found;
    for (const std::uint64_t at : kMarksAt)
      found.insert(found.end(), file.begin() + at, file.begin() + at + kStoredMarkSize);
    return found;
  }
  void put_marks(const Bytes& bytes) {
    for (std::size_t i = 0; i < 2; ++i)
      overwrite(sums_path(), kMarksAt[i], ByteView(bytes).subspan(i * kStoredMarkSize, kStoredMarkSize));
  }

  sluice::test::TempDir temp_;
  FaultFileSystem fs_;
  Database::Options options_;
  std::uint64_t boot_ = 100;
  std::shared_ptr<Database> database_;
  std::map<std::uint64_t, Pages> history_;  ///< by TXID
  std::uint64_t seed_ = 0;
};

TEST_F(LogMarkTest, ReopenReadsLogFromTheMark) {
  open();
  ASSERT_FALSE(commit_some(300).has_error());
  const Pos before = database_->pos();
  const int few = reads_of_open();
  EXPECT_EQ(database_->pos(), before);
  EXPECT_EQ(check(), 16u);
  restart_machine();
  const int all = reads_of_open();
  EXPECT_EQ(database_->pos(), before);
  check();
  EXPECT_GT(all, 600) << "every record, its head and its image";
  EXPECT_LT(few, 60);
  // And the log can be searched as ever, also while it grows.
  ASSERT_FALSE(commit_some(300).has_error());
  open();
  ASSERT_FALSE(commit_some(70).has_error());
  for (std::uint64_t txid = database_->pos().txid.value(); txid > 0;
       txid -= std::min<std::uint64_t>(txid, 13)) {
    const auto found = database_->log().find(Txid(txid));
    ASSERT_TRUE(found.has_value()) << found.error().to_string();
    EXPECT_EQ(found->info.pos.txid, Txid(txid));
  }
}

TEST_F(LogMarkTest, MarkSurvivesCheckpoint) {
  open();
  ASSERT_FALSE(commit_some(300).has_error());
  ASSERT_FALSE(database_->maintain({}, Database::Checkpoint::now).has_error());
  EXPECT_LT(reads_of_open(), 10);
  // A replica's checkpoint: at an older position, and beside commits.
  ASSERT_FALSE(commit_some(10).has_error());
  {
    MutexLock lock(database_->commit_mutex());
    const Pages& older = history_[5];
    ASSERT_FALSE(database_->checksums().checkpoint({{Txid(5), checksum_of(older)}, 1024, 16}).has_error());
  }
  EXPECT_LT(reads_of_open(), 60);
  EXPECT_EQ(check(), 16u);
}

TEST_F(LogMarkTest, SmallLogHasAMark) {
  open();
  ASSERT_FALSE(commit_some(1).has_error());
  ASSERT_FALSE(database_->sync().has_error());
  ASSERT_FALSE(commit_some(2).has_error());
  // As a gate and a roll-over do: the log is on disk, the WAL that the records came from is not.
  ASSERT_FALSE(database_->log().flush().has_error());
  ASSERT_FALSE(commit_some(1).has_error());
  const Txid released = database_->log().released();
  ASSERT_EQ(released, Txid(1));
  open();
  EXPECT_LE(database_->log().released(), released) << "I2: more leaves the node than is known to be on disk";
  EXPECT_EQ(database_->pos().txid, Txid(4));
}

TEST_F(LogMarkTest, ReadsWholeLogAfterFailedSync) {
  open();
  ASSERT_FALSE(commit_some(300).has_error());
  fs_.fail(FileOp::sync, 1, EIO);
  ASSERT_TRUE(database_->log().flush().has_error());
  EXPECT_GT(reads_of_open(), 600);
  EXPECT_EQ(check(), 16u);
}

TEST_F(LogMarkTest, RebuildsChecksumsFromLogAfterFailedSync) {
  open();
  ASSERT_FALSE(commit_some(300).has_error());
  fs_.fail(FileOp::sync, 2, EIO);  // the first is the log's
  ASSERT_TRUE(database_->maintain({}, Database::Checkpoint::now).has_error());
  ASSERT_FALSE(commit_some(100).has_error());
  EXPECT_GT(reads_of_open(), 600) << "each record, and its image twice";
  EXPECT_EQ(check(), 16u);
}

TEST_F(LogMarkTest, ReadsWholeLogWhenMarkDoesNotMatch) {
  open();
  ASSERT_FALSE(commit_some(300).has_error());
  // Cut in front of the marked record.
  const std::string segment = log_dir() + "/0000000000000001.seg";
  std::filesystem::resize_file(segment, std::filesystem::file_size(segment) / 2);
  open();
  EXPECT_LT(database_->pos().txid, Txid(200));
  EXPECT_EQ(check(), 16u);
  // The checksums do not belong to the new log.
  database_.reset();
  std::filesystem::remove_all(log_dir());
  history_.clear();
  open();
  EXPECT_EQ(database_->pos(), Pos{});
  EXPECT_EQ(check(), 0u);
}

// Records joined by ChangeLog::hold ship as one change set, whether or not the next process rereads them.
TEST_F(LogMarkTest, JoinedRecordsStayTogether) {
  options_.log.segment_size = 256 * 1024;
  open();
  ASSERT_FALSE(commit_some(100).has_error());
  database_->log().hold(database_->pos().txid.next());
  ASSERT_FALSE(commit_some(2).has_error());
  database_->log().release_hold();
  const Txid last = database_->pos().txid;
  for (const int more : {0, 20, 100}) {
    ASSERT_FALSE(commit_some(more).has_error());
    open();
    const auto found = database_->log().find(Txid(last.value() - 1));
    ASSERT_TRUE(found.has_value()) << found.error().to_string();
    EXPECT_EQ(found->info.pos.txid, last) << more;
  }
}

TEST_F(LogMarkTest, IgnoresCorruptMark) {
  open();
  ASSERT_FALSE(commit_some(100).has_error());
  const Pos before = database_->pos();
  database_.reset();
  const Bytes whole = marks();
  for (std::size_t i = 0; i < whole.size(); ++i) {
    Bytes damaged = whole;
    damaged[i] ^= std::byte{0x10};
    put_marks(damaged);
    open();
    ASSERT_EQ(database_->pos(), before) << i;
    ASSERT_EQ(check(), 16u) << i;
    database_.reset();
  }
}

/// Kills every kind of database update at any point, in versions with and without support for marks.
class LogMarkKilled : public LogMarkTest, public testing::WithParamInterface<int> {
 protected:
  LogMarkKilled() : random_(static_cast<std::uint64_t>(GetParam())) {
    options_.mark_bytes = 4096;
    options_.log.segment_size = 64 * 1024;
  }
  std::uint64_t below(std::uint64_t n) { return random_() % n; }

  Result<void> one_step() {
    const std::uint32_t page_size = std::max(database_->page_size(), 1024u);
    Pages next = history_[database_->pos().txid.value()];
    const std::uint64_t step = below(40);
    steps_ += " " + std::to_string(step);
    switch (step) {
      case 0:
        return database_->maintain({}, Database::Checkpoint::now);
      case 1:
        return database_->maintain({.max_age_ms = -1, .max_bytes = 1}, Database::Checkpoint::if_due);
      case 2:
        return database_->sync();
      case 3:
        return database_->log().flush();
      case 4:
        if (page_size != 1024) return {};
        for (std::uint32_t p = 1; p <= 20; ++p) next[p] = content(++seed_, 1024);
        return rebase(next);
      case 5:  // another page size
        next.clear();
        for (std::uint32_t p = 1; p <= 1 + below(20); ++p)
          next[p] = content(++seed_, page_size == 1024 ? 2048 : 1024);
        return commit(next, page_size == 1024 ? 2048 : 1024);
      case 6:  // shorter, or deleted
        next.erase(next.lower_bound(static_cast<std::uint32_t>(below(next.size() + 1) + 1)), next.end());
        if (!next.empty()) next[1] = content(++seed_, page_size);
        return next.size() == history_[database_->pos().txid.value()].size() ? Result<void>()
                                                                             : commit(next, page_size);
      case 7:
        for (std::uint32_t p = 1, end = static_cast<std::uint32_t>(next.size() + 10); p <= std::min(end, 70u);
             ++p)
          if (!next.contains(p)) next[p] = content(++seed_, page_size);
        break;
      default:
        break;
    }
    next[1] = content(++seed_, page_size);
    next[static_cast<std::uint32_t>(1 + below(next.size()))] = content(++seed_, page_size);
    return commit(next, page_size);
  }

  std::mt19937_64 random_;
  std::string steps_;
};

TEST_P(LogMarkKilled, PageChecksumsAreNeverWrong) {
  silence_logging();
  open();
  std::size_t known = 0;
  for (int process = 0; process < 40; ++process) {
    steps_.clear();
    const bool of_old = below(5) == 0;
    const Bytes left = of_old ? marks() : Bytes();
    if (below(3) != 0) fs_.fail_changes_from(static_cast<int>(1 + below(400)));
    for (std::uint64_t steps = below(120); steps > 0; --steps)
      if (one_step().has_error()) break;  // cut off
    const Txid released = database_->log().released();
    database_.reset();
    fs_.heal();
    if (of_old) put_marks(left);
    const bool same_boot = below(8) != 0;
    if (!same_boot) restart_machine();
    open();
    if (HasFatalFailure()) return;
    known += check();
    if (HasFailure())
      FAIL() << "process " << process << " after steps" << steps_ << (of_old ? ", an old one" : "")
             << (same_boot ? "" : ", new boot");
    if (same_boot && !of_old) {
      EXPECT_LE(database_->log().released(), released) << "process " << process << " after steps" << steps_;
    }
  }
  EXPECT_GT(known, 100u);
}

INSTANTIATE_TEST_SUITE_P(Seeds, LogMarkKilled, testing::Range(1, 9));

}  // namespace
}  // namespace sluice::storage
