// Tests a halted database on the primary (storage/halt/halted_database.h). The test acts as both the halt
// holder and capture.
#include <gtest/gtest.h>
#include <sqlite3.h>

#include <filesystem>

#include "storage/halt/halted_database.h"
#include "storage/wal/wal_index_process.h"
#include "tests/unit/apply/support.h"

namespace sluice::storage::apply_test {
namespace {

constexpr std::uint32_t kPageSize = 1024;

class ApplyHalted : public testing::Test {
 protected:
  ApplyHalted()
      : source_(dir_.path() + "/source", kPageSize, "DELETE"),
        fork_(dir_.path() + "/fork", kPageSize, "DELETE") {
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
    const CommitInput input{kPageSize, static_cast<std::uint32_t>(pages.size()), pages, read, read_old, {},
                            nullptr};
    const auto committed = database_->commit(input, Epoch(1), store_->node_id());
    return committed.has_error() ? Result<void>(committed.error()) : Result<void>();
  }
  Result<void> capture() {
    if (full_) return make_error(Errc::no_space, "the disk is full");
    if (halted_ == nullptr) return {};  // it is being locked
    Connection sql(path(), SQLITE_OPEN_READONLY);
    sqlite3_int64 size = 0;
    unsigned char* const data = sqlite3_serialize(sql.handle(), "main", &size, 0);
    const auto* const begin = reinterpret_cast<const std::byte*>(data);
    const Bytes content(begin, begin + size);
    sqlite3_free(data);
    return commit_all(content);
  }
  void halt() {
    auto taken = apply::HaltedDatabase::take({*store_, *access_, access_->passthrough() ? nullptr : &helper_,
                                              [this](const auto&) { return capture(); }},
                                             "a.db", system_clock().now() + std::chrono::seconds(5));
    ASSERT_TRUE(taken.has_value()) << taken.error().to_string();
    halted_ = std::move(*taken);
  }
  /// Returns the error code, or nullopt if the commit is accepted.
  std::optional<Errc> commit(const ChangeSet& change) {
    const std::string image = dir_.path() + "/image";
    EXPECT_TRUE(write_file_atomically(real_file_system(), image, change.image).has_value());
    const auto done = halted_->commit(image);
    return done.has_error() ? std::optional(done.error().code) : std::nullopt;
  }

  TempDir dir_;
  Source source_;
  Source fork_;  ///< the same content, and then another history
  std::unique_ptr<Store> store_;
  std::unique_ptr<PlainDirAccess> access_;
  std::shared_ptr<Database> database_;
  apply::WalIndexProcess helper_{start_wal_index_process};
  std::unique_ptr<apply::HaltedDatabase> halted_;
  bool full_ = false;
};

TEST_F(ApplyHalted, CommitsChangeSetsOnceAndLocksOthersOut) {
  halt();
  for (int i = 0; i < 5; ++i) {
    transfer(source_.sql(), i);
    const ChangeSet change = source_.next();
    EXPECT_EQ(commit(change), std::nullopt);
    EXPECT_EQ(commit(change), std::nullopt);  // its answer was lost
    EXPECT_EQ(database_->pos(), source_.pos());
    EXPECT_EQ(difference(path(), source_.content()), "");
  }
  transfer(fork_.sql(), 1);
  EXPECT_EQ(commit(fork_.next()), Errc::position);
  {
    Connection client(path());
    sqlite3_busy_timeout(client.handle(), 0);
    EXPECT_EQ(client.try_exec("DELETE FROM journal"), SQLITE_BUSY);
  }
  halted_.reset();
  Connection(path()).exec("DELETE FROM journal");
}

// The holder timed out on the first commit, and its client continued from the older state.
TEST_F(ApplyHalted, RejectsNextCommitWhilePreviousIsUncaptured) {
  halt();
  transfer(source_.sql(), 1);
  const ChangeSet first = source_.next();
  fork_.sql().exec("UPDATE account SET v = 7 WHERE id > 40");
  const ChangeSet second = fork_.next();
  full_ = true;
  EXPECT_EQ(commit(first), Errc::unavailable);
  EXPECT_EQ(commit(second), Errc::unavailable);
  full_ = false;
  EXPECT_EQ(commit(second), Errc::position);
  EXPECT_EQ(database_->pos(), source_.pos());
  EXPECT_EQ(difference(path(), source_.content()), "");
  EXPECT_EQ(commit(first), std::nullopt);
}

TEST_F(ApplyHalted, RejectsCommitsAfterHaltEnds) {
  halt();
  transfer(source_.sql(), 1);
  const Bytes before = fork_.content();
  const ChangeSet change = source_.next();
  ChangeSet damaged = change;
  damaged.image[damaged.image.size() / 2] ^= std::byte{1};
  EXPECT_EQ(commit(damaged), Errc::corrupt);
  halted_->end();
  EXPECT_EQ(commit(change), Errc::stale_epoch);
  EXPECT_EQ(difference(path(), before), "");
}

}  // namespace
}  // namespace sluice::storage::apply_test
