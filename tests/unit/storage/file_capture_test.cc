#include "storage/capture/file_capture.h"

#include <gtest/gtest.h>

namespace sluice::storage {
namespace {

TEST(Classify, TellsCheckpointsTransactionsAndCopiesApart) {
  const Bytes page(4096);
  const auto write = [&page](std::uint64_t offset, std::size_t size) {
    return FileChange{offset, ByteView(page).first(size)};
  };
  const auto truncate = [](std::uint64_t size) { return FileChange{size}; };
  const struct {
    FileChange change;
    WriteFacts facts;
    ChangeKind expected;
  } table[] = {
      {write(4096, 4096), {.wal_has_frames = true}, ChangeKind::backfill},
      {write(512, 3584), {.wal_has_frames = true}, ChangeKind::backfill},
      {truncate(8192), {.wal_has_frames = true}, ChangeKind::backfill},
      {write(4096, 4096), {.external = true, .wal_has_frames = true}, ChangeKind::copy},
      {write(100, 4096), {.wal_has_frames = true}, ChangeKind::unjournaled},
      {write(0, 100), {.wal_has_frames = true}, ChangeKind::unjournaled},
      {truncate(0), {.wal_has_frames = true}, ChangeKind::unjournaled},
      {write(0, 4096), {.wal_has_frames = true, .has_journal = true}, ChangeKind::journaled},
      {write(0, 4096), {.has_journal = true}, ChangeKind::journaled},
      {write(0, 4096), {.external = true, .has_journal = true}, ChangeKind::copy},
      {write(0, 4096), {}, ChangeKind::unjournaled},
      {truncate(8192), {.database_bytes = 8192}, ChangeKind::trim},
      {truncate(8192),
       {.has_journal = true, .has_dirty_pages = true, .database_bytes = 8192},
       ChangeKind::journaled},
      {truncate(4096), {.database_bytes = 8192}, ChangeKind::unjournaled},
      {truncate(0), {}, ChangeKind::unjournaled},
  };
  for (const auto& row : table)
    EXPECT_EQ(classify(row.change, row.facts), row.expected) << "row " << &row - table;
}

}  // namespace
}  // namespace sluice::storage
