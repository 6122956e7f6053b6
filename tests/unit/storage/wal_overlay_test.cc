#include "storage/capture/wal_overlay.h"

#include <fcntl.h>
#include <gtest/gtest.h>
#include <sqlite3.h>
#include <unistd.h>

#include <filesystem>

#include "tests/support/temp_dir.h"

namespace sluice::storage {
namespace {

// A process that connects first has truncated the -shm and not yet recovered: it holds the lock that makes
// the index count as live.
TEST(WalOverlay, IgnoresIndexDuringRebuild) {
  const sluice::test::TempDir dir;
  const std::string path = dir.path() + "/a.db";
  sqlite3* db = nullptr;
  ASSERT_EQ(sqlite3_open(path.c_str(), &db), SQLITE_OK);
  ASSERT_EQ(
      sqlite3_exec(
          db,
          "PRAGMA page_size=4096; PRAGMA journal_mode=WAL; PRAGMA wal_autocheckpoint=0; CREATE TABLE t(x);"
          "INSERT INTO t VALUES(randomblob(20000))",
          nullptr, nullptr, nullptr),
      SQLITE_OK);
  auto opened = real_file_system().open(path + "-wal", {});
  ASSERT_TRUE(opened.has_value());
  const std::uint32_t frames =
      static_cast<std::uint32_t>((std::filesystem::file_size(path + "-wal") - 32) / (4096 + 24));

  const auto view_of = [](const std::string& shm) {
    auto file = real_file_system().open(shm, {});
    return ShmView(std::shared_ptr<const File>(std::move(*file)),
                   UniqueFd(::open(shm.c_str(), O_RDWR | O_CLOEXEC)));
  };
  WalOverlay right;
  const ShmView index = view_of(path + "-shm");
  ASSERT_TRUE(right.extend(**opened, 4096, frames, &index).has_value());
  ASSERT_GT(right.pages().size(), 5u);

  const std::string empty = dir.path() + "/empty-shm";
  const UniqueFd made(::open(empty.c_str(), O_RDWR | O_CREAT | O_CLOEXEC, 0600));
  ASSERT_EQ(::ftruncate(made.get(), 3), 0);
  WalOverlay overlay;
  const ShmView truncated = view_of(empty);
  ASSERT_TRUE(overlay.extend(**opened, 4096, frames, &truncated).has_value());
  EXPECT_EQ(overlay.pages(), right.pages());
  sqlite3_close(db);
}

}  // namespace
}  // namespace sluice::storage
