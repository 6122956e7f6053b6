#include "fuse/capture/writer_classifier.h"

#include <gtest/gtest.h>

namespace sluice::fuse {
namespace {

TEST(Classify, TellsCheckpointsTransactionsAndCopiesApart) {
  const Bytes page(4096);
  const auto write = [&page](std::uint64_t offset, std::size_t size) {
    Op op;
    op.kind = OpKind::write;
    op.offset = offset;
    op.data = ByteView(page).first(size);
    return op;
  };
  const auto truncate = [](std::uint64_t size) {
    Op op;
    op.kind = OpKind::truncate;
    op.size = size;
    return op;
  };
  const struct {
    Op op;
    WriteFacts facts;
    Change expected;
  } table[] = {
      {write(4096, 4096), {.wal_has_frames = true}, Change::backfill},
      {write(512, 3584), {.wal_has_frames = true}, Change::backfill},
      {truncate(8192), {.wal_has_frames = true}, Change::backfill},
      {write(4096, 4096), {.external = true, .wal_has_frames = true}, Change::copy},
      {write(100, 4096), {.wal_has_frames = true}, Change::unjournaled},
      {write(0, 100), {.wal_has_frames = true}, Change::unjournaled},
      {truncate(0), {.wal_has_frames = true}, Change::unjournaled},
      {write(0, 4096), {.wal_has_frames = true, .has_journal = true}, Change::journaled},
      {write(0, 4096), {.has_journal = true}, Change::journaled},
      {write(0, 4096), {.external = true, .has_journal = true}, Change::copy},
      {write(0, 4096), {}, Change::unjournaled},
      {truncate(8192), {.database_bytes = 8192}, Change::trim},
      {truncate(8192),
       {.has_journal = true, .has_dirty_pages = true, .database_bytes = 8192},
       Change::journaled},
      {truncate(4096), {.database_bytes = 8192}, Change::unjournaled},
      {truncate(0), {}, Change::unjournaled},
  };
  for (const auto& row : table)
    EXPECT_EQ(classify(row.op, row.facts), row.expected) << "row " << &row - table;
}

}  // namespace
}  // namespace sluice::fuse
