#include "storage/sqlite/committed_view.h"

#include <gtest/gtest.h>

#include "tests/unit/sqlite/builders.h"
#include "tests/unit/sqlite/memory_file.h"

namespace sluice::sqlite {
namespace {

struct CommittedViewTest : testing::Test {
  static CommittedView::FilePtr in_memory(Bytes bytes) {
    return std::make_shared<test::MemoryFile>(std::move(bytes));
  }
  static Bytes pages(std::initializer_list<std::uint32_t> seeds) {
    Bytes bytes;
    for (const std::uint32_t seed : seeds) test::append(bytes, test::pattern_page(512, seed));
    return bytes;
  }
  /// Reads in pieces that straddle pages.
  static Bytes read_view(const CommittedView::Ptr& view) {
    Bytes all;
    Bytes piece(700);
    while (const std::size_t n = view->read_at(all.size(), piece).value())
      test::append(all, ByteView(piece).first(n));
    return all;
  }
  CommittedView::Ptr rolled_back(const test::JournalBuilder& journal, bool uncommitted = true) {
    const auto answer = [uncommitted](const std::string&) -> Result<bool> { return uncommitted; };
    return CommittedView::through_journal(database, in_memory(journal.bytes), answer).value();
  }
  Result<CommittedView::Ptr> checkpointed(const test::WalBuilder& wal) {
    return CommittedView::through_wal(database, in_memory(wal.bytes));
  }

  CommittedView::FilePtr database = in_memory(pages({11, 12, 13, 14}));
};

TEST_F(CommittedViewTest, JournalRestoresPagesAndSizeUnlessItsTransactionCommitted) {
  test::JournalBuilder journal(512, 512, 3);
  journal.header(1, 5).record(2).super_journal("/a.db-mj000000900");
  EXPECT_EQ(read_view(rolled_back(journal)), pages({11, 2, 13}));
  EXPECT_TRUE(rolled_back(journal, false) == nullptr);
}

TEST_F(CommittedViewTest, WalSuppliesTheNewestCommittedFrames) {
  test::WalBuilder wal(512, false);
  wal.frame(2, 4, pages({20})).frame(2, 0, pages({21})).frame(5, 5, pages({22})).frame(1, 0, pages({23}));
  EXPECT_EQ(read_view(checkpointed(wal).value()), pages({11, 21, 13, 14, 22}));
}

TEST_F(CommittedViewTest, SideFilesOfAnEmptyFileAreIgnored) {
  database = in_memory({});
  EXPECT_TRUE(rolled_back(test::JournalBuilder(512, 512, 3).header(1, 5).record(2)) == nullptr);
  EXPECT_TRUE(checkpointed(test::WalBuilder(512, false).frame(1, 1)).value() == nullptr);
}

TEST_F(CommittedViewTest, ClaimedSizesAreNotTrusted) {
  EXPECT_LT(rolled_back(test::JournalBuilder(512, 512, 1u << 30).header(1, 5).record(2))->size().value(),
            1u << 17);
  EXPECT_TRUE(checkpointed(test::WalBuilder(512, false).frame(1, 1u << 30)).has_error());
}

}  // namespace
}  // namespace sluice::sqlite
