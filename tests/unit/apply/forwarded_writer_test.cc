// Tests the primary's writer of forwarded commits in WAL mode. The test acts as both the replica and capture.
// Rollback mode needs a mount; see forwarding_files_test.py.
#include "storage/forwarded_commits/forwarded_writer.h"

#include <gtest/gtest.h>
#include <sqlite3.h>

#include <filesystem>

#include "storage/recovery/file_set.h"
#include "storage/wal/live_files.h"
#include "storage/wal/wal_index_process.h"
#include "tests/unit/apply/support.h"

namespace sluice::storage::apply_test {
namespace {

constexpr std::uint32_t kPageSize = 1024;

class ForwardedWriterTest : public testing::Test {
 protected:
  ForwardedWriterTest()
      : source_(dir_.path() + "/source", kPageSize, "WAL"), fork_(dir_.path() + "/fork", kPageSize, "WAL") {
    create_accounts(source_.sql(), 50);
    create_accounts(fork_.sql(), 50);
    source_.next();
    fork_.next();
    StoreOptions options;
    options.data_dir = dir_.path() + "/data";
    store_ = std::move(*Store::open(real_file_system(), system_clock(), options));
    access_ = std::make_unique<PlainDirAccess>(store_->fs_dir());
    database_ = *store_->open_database("a.db");
    std::filesystem::copy_file(dir_.path() + "/source", path());
    EXPECT_TRUE(commit_all(source_.content()).has_value());
  }
  std::string path() const { return store_->fs_dir() + "/a.db"; }

  /// As capture does it.
  Result<void> commit_all(const Bytes& content) {
    std::vector<Pgno> pages;
    for (std::uint32_t p = 1; p <= content.size() / kPageSize; ++p) pages.emplace_back(p);
    const auto read = [&content](Pgno p) -> Result<ByteView> {
      return ByteView(content).subspan(std::size_t{p.value() - 1} * kPageSize, kPageSize);
    };
    const auto read_old = [](Pgno) -> Result<ByteView> { return make_error(Errc::not_found, "no old page"); };
    MutexLock lock(database_->commit_mutex());
    const CommitInput input{kPageSize, static_cast<std::uint32_t>(pages.size()), pages, read, read_old, {}};
    const auto committed = database_->commit(input, Epoch(1), store_->node_id());
    return committed.has_error() ? Result<void>(committed.error()) : Result<void>();
  }
  Result<void> capture() {
    if (full_) return make_error(Errc::no_space, "the disk is full");
    Connection sql(path(), SQLITE_OPEN_READONLY);
    sqlite3_busy_timeout(sql.handle(), 0);
    if (sql.try_exec("PRAGMA schema_version") == SQLITE_BUSY)
      return {};  // the writer is opening the database
    sqlite3_int64 size = 0;
    unsigned char* const data = sqlite3_serialize(sql.handle(), "main", &size, 0);
    const auto* const begin = reinterpret_cast<const std::byte*>(data);
    const Bytes content(begin, begin + size);
    sqlite3_free(data);
    return commit_all(content);
  }
  void lock() {
    if (writer_ == nullptr) {
      writer_ = make_forwarded_writer(
          {*store_, *access_, access_->passthrough() ? nullptr : &helper_,
           [this](const auto&) { return capture(); }, [](const auto&) { return Result<void>(); }},
          "a.db");
    }
    const auto pos = writer_->lock(deadline_in(std::chrono::seconds(5)));
    ASSERT_TRUE(pos.has_value()) << pos.error().to_string();
    EXPECT_EQ(*pos, database_->pos());
  }
  /// Returns the error code, or nullopt if the commit is accepted.
  std::optional<Errc> commit(const ChangeSet& change) {
    CommitImage image(*store_, "a.db");
    EXPECT_TRUE(image.append(change.image).has_value());
    const auto done = writer_->commit(image, std::nullopt);
    return done.has_error() ? std::optional(done.error().code) : std::nullopt;
  }

  TempDir dir_;
  Source source_;
  Source fork_;  ///< the same content, and then another history
  std::unique_ptr<Store> store_;
  std::unique_ptr<PlainDirAccess> access_;
  std::shared_ptr<Database> database_;
  WalIndexProcess helper_{start_wal_index_process};
  std::unique_ptr<ForwardedWriter> writer_;
  bool full_ = false;
};

TEST_F(ForwardedWriterTest, CommitsChangeSetsAndLocksOthersOut) {
  lock();
  for (int i = 0; i < 5; ++i) {
    transfer(source_.sql(), i);
    EXPECT_EQ(commit(source_.next()), std::nullopt);
    EXPECT_EQ(database_->pos(), source_.pos());
    EXPECT_EQ(difference(path(), source_.content()), "");
  }
  transfer(fork_.sql(), 1);
  EXPECT_EQ(commit(fork_.next()), Errc::position);
  Connection client(path());
  sqlite3_busy_timeout(client.handle(), 0);
  EXPECT_EQ(client.try_exec("DELETE FROM journal"), SQLITE_BUSY);
  writer_->unlock();
  client.exec("DELETE FROM journal");
}

TEST_F(ForwardedWriterTest, CheckpointCompletesTheFileAndRestartsTheWal) {
  lock();
  for (int round = 0; round < 3; ++round) {
    const auto size = std::filesystem::file_size(path() + "-wal");
    for (int i = 0; i < (round == 0 ? 10 : 2); ++i) {
      transfer(source_.sql(), i);
      ASSERT_EQ(commit(source_.next()), std::nullopt);
    }
    EXPECT_TRUE(round == 0 || std::filesystem::file_size(path() + "-wal") == size);
    EXPECT_TRUE(writer_->checkpoint());
    EXPECT_TRUE(file_content(path()) == source_.content());
  }
}

TEST_F(ForwardedWriterTest, MergeKeepsTheWalWhileItsDirectoryIsBeingRenamed) {
  lock();
  transfer(source_.sql(), 1);
  ASSERT_EQ(commit(source_.next()), std::nullopt);
  writer_.reset();
  const auto files = LiveFiles::open(*access_, "a.db").value();
  ASSERT_TRUE(files->write_as_client().has_value());
  access_->renamed_root = store_->fs_dir() + ".renamed";
  std::filesystem::rename(store_->fs_dir(), access_->renamed_root);
  EXPECT_TRUE(merge_file_set_through_mount(*store_, *files).has_error());
  EXPECT_EQ(difference(access_->renamed_root + "/a.db", source_.content()), "");
}

TEST_F(ForwardedWriterTest, UncapturedCommitFailsAndPrecedesTheNextGrant) {
  lock();
  transfer(source_.sql(), 1);
  full_ = true;
  EXPECT_EQ(commit(source_.next()), Errc::no_space);
  writer_.reset();
  full_ = false;
  lock();
  EXPECT_EQ(database_->pos(), source_.pos());
}

TEST_F(ForwardedWriterTest, RejectsDamagedCommitsAndCommitsAfterTheEnd) {
  lock();
  transfer(source_.sql(), 1);
  const Bytes before = fork_.content();
  const ChangeSet change = source_.next();
  ChangeSet damaged = change;
  damaged.image[damaged.image.size() / 2] ^= std::byte{1};
  EXPECT_EQ(commit(damaged), Errc::corrupt);
  writer_.reset();
  lock();
  writer_->refuse_commits();
  EXPECT_EQ(commit(change), Errc::stale_epoch);
  EXPECT_EQ(difference(path(), before), "");
}

}  // namespace
}  // namespace sluice::storage::apply_test
