// Tests the file of promised and adopted epochs, and that a promise fences older epochs.
#include "storage/epoch_store.h"

#include <gtest/gtest.h>

#include <atomic>
#include <thread>

#include "tests/support/fault_fs.h"
#include "tests/support/temp_dir.h"

namespace sluice::storage::test {
namespace {

class EpochStoreTest : public testing::Test {
 protected:
  std::unique_ptr<EpochStore> open() {
    auto epochs = EpochStore::open(fs, path);
    EXPECT_TRUE(epochs.has_value()) << epochs.error().message;
    return epochs.has_value() ? std::move(*epochs) : nullptr;
  }

  sluice::test::TempDir dir;
  sluice::test::FaultFileSystem fs;
  const std::string path = dir.file("epochs");
};

TEST_F(EpochStoreTest, FileMatchesDocumentedFormat) {
  const EpochNumbers numbers{Epoch(7), Epoch(5), NodeId(0x1122334455667788), 6};
  const Lineage lineage{0xc1,
                        {{Epoch(2), 0xa, NodeId(3), EpochStart::static_lease, {{LogKey(8), Txid(9)}}},
                         {Epoch(5), 0xb, NodeId(4)}}};
  const Bytes file = encode_epochs(numbers, lineage);
  std::vector<std::uint64_t> words;
  for (std::size_t at = 8; at + 8 < file.size(); at += 8)
    words.push_back(load_le<std::uint64_t>(file.data() + at));
  EXPECT_EQ(as_text(ByteView(file).first(8)), "SLUICRGN");
  EXPECT_EQ(words, (std::vector<std::uint64_t>{1, 7, 5, 0x1122334455667788, 6, 0xc1, 2, 0x10000000a, 3, 1, 8,
                                               9, 5, 0xb, 4, 0}));
  EXPECT_EQ(parse_epochs(file).value().numbers, numbers);
  EXPECT_EQ(parse_epochs(file).value().lineage, lineage);
  for (std::size_t i = 0; i < file.size(); ++i) {
    Bytes damaged = file;
    damaged[i] ^= std::byte{1};
    EXPECT_TRUE(parse_epochs(damaged).has_error()) << i;
    EXPECT_TRUE(parse_epochs(ByteView(file).first(i)).has_error()) << i;
  }
}

TEST_F(EpochStoreTest, PromiseSurvivesRestart) {
  {
    const auto epochs = open();
    EXPECT_EQ(epochs->numbers(), EpochNumbers{});
    ASSERT_TRUE(epochs->adopt(Epoch(3), NodeId(9)).has_value());
    ASSERT_TRUE(epochs->promise(Epoch(4)).has_value());
    ASSERT_TRUE(epochs->promise(Epoch(4)).has_value());  // asked twice
    EXPECT_EQ(epochs->promise(Epoch(3)).error().code, Errc::stale_epoch);
    EXPECT_EQ(epochs->adopt(Epoch(3), NodeId(9)).error().code, Errc::stale_epoch);
  }
  const auto epochs = open();
  EXPECT_EQ(epochs->numbers(), (EpochNumbers{Epoch(4), Epoch(3), NodeId(9)}));
  EXPECT_EQ(epochs->enter(Epoch(3)).error().code, Errc::stale_epoch);
  EXPECT_TRUE(epochs->enter(Epoch(4)).has_value());
}

TEST_F(EpochStoreTest, EachBeginningIsAnotherEpochOfTheSameCluster) {
  ASSERT_TRUE(open()->begin({Epoch(1), 0, NodeId(9), EpochStart::static_lease}, {}).has_value());
  const Lineage first = *open()->lineage();
  std::vector<Lineage> continued;
  for (int copy = 0; copy < 2; ++copy) {
    const auto epochs = open();
    ASSERT_TRUE(epochs->follow(first, EpochStore::Follower::static_replica).has_value());
    ASSERT_TRUE(epochs->begin({Epoch(2), 0, NodeId(9), EpochStart::static_lease}, {}).has_value());
    EXPECT_EQ(epochs->begin({Epoch(2), 0, NodeId(9)}, {}).error().code, Errc::stale_epoch);
    continued.push_back(*open()->lineage());
  }
  EXPECT_EQ(last_common_epoch(continued[0], continued[1])->number, Epoch(1));
}

TEST_F(EpochStoreTest, OnlyAStaticReplicaTakesBackAPromiseToACandidate) {
  const auto epochs = open();
  const Lineage earlier{7, {{Epoch(2), 1, NodeId(8)}}};
  ASSERT_TRUE(epochs->begin({Epoch(5), 0, NodeId(9)}, {}).has_value());
  ASSERT_TRUE(epochs->follow(earlier, EpochStore::Follower::member).has_value());
  EXPECT_EQ(open()->numbers(), (EpochNumbers{Epoch(5), Epoch(5), NodeId(9)}));
  ASSERT_TRUE(epochs->follow(earlier, EpochStore::Follower::static_replica).has_value());
  EXPECT_EQ(open()->numbers(), (EpochNumbers{Epoch(2), Epoch(2), NodeId(0)}));
  EXPECT_EQ(*open()->lineage(), earlier);
}

TEST_F(EpochStoreTest, CounterOnlyRisesWithinTheAdoptedEpoch) {
  const auto epochs = open();
  ASSERT_TRUE(epochs->adopt(Epoch(3), NodeId(9)).has_value());
  ASSERT_TRUE(epochs->raise_counter(Epoch(3), 5).has_value());
  ASSERT_TRUE(epochs->raise_counter(Epoch(3), 4).has_value());
  ASSERT_TRUE(epochs->raise_counter(Epoch(4), 9).has_value());
  EXPECT_EQ(open()->numbers().counter, 5u);
  ASSERT_TRUE(epochs->adopt(Epoch(4), NodeId(8)).has_value());
  EXPECT_EQ(open()->numbers().counter, 0u);
}

TEST_F(EpochStoreTest, EnteringLaterEpochPromisesIt) {
  {
    const auto epochs = open();
    EXPECT_TRUE(epochs->enter(Epoch(6)).has_value());
  }
  EXPECT_EQ(open()->promised(), Epoch(6));
}

TEST_F(EpochStoreTest, PromiseWaitsForActivePassesAndRejectsNewOnes) {
  const auto epochs = open();
  auto pass = epochs->enter(Epoch(1));
  ASSERT_TRUE(pass.has_value());
  std::optional<EpochStore::Pass> inside(std::move(*pass));
  std::atomic<bool> promised{false};
  std::thread other([&] {
    EXPECT_TRUE(epochs->promise(Epoch(2)).has_value());
    promised = true;
  });
  while (epochs->promised() != Epoch(2)) std::this_thread::yield();
  EXPECT_EQ(epochs->enter(Epoch(1)).error().code, Errc::stale_epoch);
  EXPECT_FALSE(promised);
  inside.reset();
  other.join();
  EXPECT_TRUE(promised);
}

TEST_F(EpochStoreTest, FailedPromiseWriteReturnsErrorButStillFences) {
  const auto epochs = open();
  ASSERT_TRUE(epochs->promise(Epoch(1)).has_value());
  fs.fail(sluice::test::FileOp::write, 1, ENOSPC);
  EXPECT_EQ(epochs->promise(Epoch(2)).error().code, Errc::no_space);
  EXPECT_EQ(epochs->enter(Epoch(1)).error().code, Errc::stale_epoch);
  EXPECT_EQ(open()->promised(), Epoch(1));
  ASSERT_TRUE(epochs->promise(Epoch(2)).has_value());
  EXPECT_EQ(open()->promised(), Epoch(2));
}

}  // namespace
}  // namespace sluice::storage::test
