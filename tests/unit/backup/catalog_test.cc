// Plans, retention, and the rules by which a primary continues a backup.
#include <gmock/gmock.h>

#include <future>

#include "backup/maintenance/verification.h"
#include "backup/restore/page_reader.h"
#include "tests/unit/backup/fixtures.h"

namespace sluice::backup::testing {
namespace {

using ::testing::ElementsAre;
using ::testing::HasSubstr;

Catalog catalog_of(std::initializer_list<std::array<int, 4>> objects) {
  Catalog catalog;
  for (const auto& [level, min, max, stored_ms] : objects)
    catalog.add({level, Txid(static_cast<unsigned>(min)), Txid(static_cast<unsigned>(max)), 0, stored_ms});
  return catalog;
}

std::vector<std::string> describe(const std::vector<Object>& objects) {
  std::vector<std::string> names;
  for (const Object& object : objects)
    names.push_back(fmt::format("{}:{}-{}", object.level, object.min.value(), object.max.value()));
  return names;
}

TEST(Catalog, PlansFromTheLatestSnapshotThroughOverlappingObjects) {
  const Catalog catalog = catalog_of({{9, 1, 1}, {1, 2, 4}, {9, 1, 5}, {1, 5, 7}, {0, 7, 7}, {0, 8, 8}});
  EXPECT_THAT(describe(catalog.plan(Txid(8))), ElementsAre("9:1-5", "1:5-7", "0:8-8"));
  EXPECT_THAT(describe(catalog.plan(Txid(4))), ElementsAre("9:1-1", "1:2-4"));
  EXPECT_TRUE(catalog.plan(Txid(3)).empty());
}

TEST(Catalog, PointsAfterAGapAreNotRestorableUntilASnapshot) {
  const Catalog catalog = catalog_of({{9, 1, 1}, {0, 2, 2}, {0, 4, 4}, {0, 5, 5}, {9, 1, 5}, {0, 6, 6}});
  EXPECT_THAT(describe(catalog.restorable_points()), ElementsAre("9:1-1", "0:2-2", "9:1-5", "0:6-6"));
}

TEST(Retention, KeepsTheSnapshotThatThePeriodBeginsWithAndAChainToIt) {
  const Catalog catalog = catalog_of({{9, 1, 1}, {1, 2, 4}, {9, 1, 4}, {1, 5, 7}, {9, 1, 7}, {0, 8, 8}});
  EXPECT_EQ(find_expired(catalog, {}), Expired());
  EXPECT_EQ(find_expired(catalog, {.points = {6, 8}, .oldest = 6}), Expired{Txid(4)});
  EXPECT_EQ(find_expired(catalog, {.points = {1, 7}, .oldest = 7}), (Expired{Txid(7), {Txid(1), Txid(7)}}));
  EXPECT_EQ(find_expired(catalog, {.oldest = 8, .is_oldest_deleted = true}), Expired{Txid(8)});
}

TEST(Retention, RemovesAMergedUploadOnlyIfNoRestorePointNeedsIt) {
  const Policy policy{.level0_retention_ms = 10};
  const Catalog catalog = catalog_of({{0, 2, 2}, {0, 3, 3}, {0, 4, 4}, {1, 2, 4, 30}, {0, 5, 5}});
  const auto times = [&](const Needs& needs) {
    std::vector<std::int64_t> all;
    for (const Expiry& expiry : merged_uploads(catalog, needs, policy, 100)) all.push_back(expiry.at_ms);
    return all;
  };
  EXPECT_THAT(times({.points = {4}, .known = 5, .retention_ms = 1}), ElementsAre(40, 40, 40));
  EXPECT_THAT(times({.points = {3}, .known = 5, .retention_ms = 1}), ElementsAre(110, 110, 40));
  EXPECT_THAT(times({.known = 3, .retention_ms = 1}), ElementsAre(110, 110, 110));
  EXPECT_THAT(times({.known = 5}), ElementsAre());
}

class BackupTest : public ::testing::Test {
 protected:
  BackupTest() { node_.lead(Epoch(1)); }

  void commit_and_upload(TestNode& node, std::uint32_t pages = 4) {
    clock_.advance(1000);
    node.commit(changed(node.image(), pages, ++seed_));
    const auto uploaded = node.upload();
    ASSERT_TRUE(uploaded.has_value()) << uploaded.error().message;
  }
  Image restored(Target target = Latest{}) {
    ImageConsumer consumer;
    const auto replayed = replay(archive_, {target}, consumer);
    EXPECT_TRUE(replayed.has_value()) << replayed.error().message;
    return consumer.image;
  }
  void maintain_after(std::int64_t ms) {
    clock_.advance(ms);
    const auto done = node_.maintainer().run();
    ASSERT_TRUE(done.has_value()) << done.error().message;
  }
  static std::string key(int level, unsigned min, unsigned max) {
    return fmt::format("app.db/{:04}/{}", level, ltx::file_name(Txid(min), Txid(max)));
  }

  ManualClock clock_;
  MemoryStore store_{clock_};
  const Archive archive_{store_, TestNode::kName};
  TestNode node_{store_, clock_, Policy()};
  TestNode other_{store_, clock_, Policy()};
  std::uint64_t seed_ = 0;
};

TEST_F(BackupTest, IdleDatabaseEndsUpMakingNoRequests) {
  for (int i = 0; i < 5; ++i) commit_and_upload(node_);
  int runs = 0;
  for (std::int64_t due_ms = clock_.wall_ms(); due_ms != kNever && runs < 20; ++runs) {
    clock_.advance(due_ms - clock_.wall_ms());
    due_ms = node_.maintainer().run().value();
  }
  EXPECT_LT(runs, 20);
  maintain_after(8 * Policy::kDay);  // a Destination calls it when the oldest restore point has changed
  EXPECT_THAT(describe(archive_.list()->level(kSnapshotLevel)), ElementsAre("9:1-5"));
  const std::uint64_t requests = store_.requests();
  EXPECT_FALSE(node_.upload().value());
  EXPECT_EQ(store_.requests(), requests);
  EXPECT_TRUE(restored() == node_.image());
}

TEST_F(BackupTest, PinnedPointSurvivesCompaction) {
  commit_and_upload(node_);
  commit_and_upload(node_);
  const Image pinned = node_.image();
  ASSERT_TRUE(node_.upload({.pin = true}).has_value());
  const std::int64_t time_ms = clock_.wall_ms() + 1;
  commit_and_upload(node_);
  maintain_after(Policy::kMinute);
  maintain_after(10 * Policy::kMinute);
  EXPECT_THAT(describe(archive_.list()->level(0)), ElementsAre("0:2-2", "0:3-3", "0:4-4"));
  EXPECT_TRUE(restored(AtTime{time_ms}) == pinned);
}

TEST_F(BackupTest, RestoreAvoidsASnapshotThatLitestreamTookAfterTheRequestedTime) {
  const Image first = changed({}, 4, 1);
  const Image second = changed(first, 4, 2);
  const auto write = [this](int level, unsigned min, unsigned max, std::int64_t time_ms, const Image& image) {
    const DatabasePoint point{Txid(max), time_ms, image.page_size, image.pages(), std::nullopt};
    const auto add_pages = [&image](ltx::Encoder& encoder) -> Result<void> {
      for (std::uint32_t i = 0; i < image.pages(); ++i)
        TRY(encoder.add_page(Pgno(i + 1),
                             ByteView(image.bytes).subspan(i * image.page_size, image.page_size)));
      return {};
    };
    ASSERT_TRUE(archive_.write(level, Txid(min), point, add_pages).has_value());
  };
  write(0, 1, 1, 1000, first);
  write(0, 2, 2, 1500, first);
  write(kSnapshotLevel, 1, 2, 2900, second);
  write(0, 3, 3, 3000, second);
  EXPECT_TRUE(restored(AtTime{2000}) == first);
  EXPECT_TRUE(restored(AtTime{3000}) == second);
}

TEST_F(BackupTest, CatchingUpStopsAtEachCut) {
  commit_and_upload(node_);
  std::map<Txid, Image> states;
  for (int i = 0; i < 3; ++i) {
    node_.commit(changed(node_.image(), 4, ++seed_));
    states[node_.database().pos().txid] = node_.image();
  }
  for (const auto& [txid, image] : states) {
    ASSERT_TRUE(node_.upload({.until = txid}).has_value());
    EXPECT_TRUE(restored() == image);
  }
}

TEST_F(BackupTest, EveryDamagedByteOfAHeaderIsDamage) {
  for (int i = 0; i < 2; ++i) commit_and_upload(node_);
  for (std::size_t offset = 0; offset < ltx::kHeaderSize; ++offset) {
    std::byte& damaged = store_.content(key(0, 2, 2)).at(offset);
    damaged ^= std::byte{4};
    const auto point = archive_.read_point({0, Txid(2), Txid(2)});
    EXPECT_TRUE(point.has_error() && point.error().code == Errc::corrupt) << "byte " << offset;
    damaged ^= std::byte{4};
  }
}

TEST_F(BackupTest, RestoreByTimeFailsIfOnlyAHigherLevelHasThatTime) {
  commit_and_upload(node_);
  std::int64_t time_ms = 0;
  for (int interval = 0; interval < 2; ++interval) {
    for (int i = 0; i < 2; ++i) commit_and_upload(node_);
    if (interval == 0) time_ms = clock_.wall_ms() + 1;
    maintain_after(Policy::kMinute);
  }
  maintain_after(10 * Policy::kMinute);
  ASSERT_THAT(describe(archive_.list()->level(2)), ElementsAre("2:2-5"));
  EXPECT_EQ(RestorePlanner(archive_, AtTime{time_ms}).plan().value().point.txid, Txid(3));
  ASSERT_TRUE(store_.remove({key(1, 2, 3)}).has_value());
  EXPECT_EQ(RestorePlanner(archive_, AtTime{time_ms}).plan().error().code, Errc::corrupt);
  EXPECT_TRUE(restored() == node_.image());
}

TEST_F(BackupTest, NewPrimaryDoesNotEndAnUploadAtARefusedCommit) {
  commit_and_upload(node_);
  const Image committed = node_.image();
  node_.commit(changed(committed, 5, ++seed_));  // the mark of its refusal has ended with the process
  clock_.advance(Policy::kMinute);
  node_.commit(committed);
  node_.lead(Epoch(2));
  ASSERT_TRUE(node_.upload().has_value());
  EXPECT_TRUE(restored(Txid(2)) == committed);
}

TEST_F(BackupTest, RestartDuringACommitDoesNotUploadTheRefusedOneBeforeIt) {
  commit_and_upload(node_);
  const Image committed = node_.image();
  node_.commit(changed(committed, 5, ++seed_));  // the mark of its refusal has ended with the process
  node_.commit(changed(committed, 5, ++seed_), true);
  node_.lead(Epoch(2));
  auto uploaded = std::async(std::launch::async, [this] { return node_.upload(); });
  EXPECT_EQ(uploaded.wait_for(std::chrono::milliseconds(200)), std::future_status::timeout);
  {
    storage::Database& database = node_.database();
    MutexLock lock(database.commit_mutex());
    database.confirm(database.pos().txid);
  }
  ASSERT_TRUE(uploaded.get().has_value());
  EXPECT_TRUE(restored(Txid(2)) == node_.image());
}

TEST_F(BackupTest, RefusedCreationDoesNotStallTheUploads) {
  commit_and_upload(node_);
  node_.commit({});
  ASSERT_TRUE(node_.upload().has_value());
  node_.commit(changed({}, 2, ++seed_), true);
  node_.commit({});
  commit_and_upload(node_);
  EXPECT_TRUE(restored() == node_.image());
}

TEST_F(BackupTest, NewOwnerOfTheNameDoesNotGetTheOldContent) {
  commit_and_upload(node_);
  node_.commit(changed(node_.image(), 4, ++seed_));
  node_.commit({});
  node_.commit(changed({}, 2, ++seed_));
  ASSERT_TRUE(node_.upload({}, 2000).has_value());
  std::vector<std::uint32_t> owners;
  for (const Object& point : archive_.list().value().points())
    owners.push_back(archive_.read_point(point)->origin->attributes.uid);
  EXPECT_THAT(owners, ElementsAre(1000, 1000, 1000, 2000));
}

TEST_F(BackupTest, LostChangeLogUploadsOnlyTheDifference) {
  commit_and_upload(node_, 500);
  node_.commit(changed(node_.image(), 500, ++seed_));
  node_.restart_log();
  ASSERT_TRUE(node_.upload().has_value());
  EXPECT_LT(store_.content(key(0, 2, 2)).size(), 2000u);
  EXPECT_TRUE(restored() == node_.image());
}

TEST_F(BackupTest, FormerPrimaryDoesNotReuseAnExpiredTxid) {
  other_.follow(node_);
  other_.lead(Epoch(1));
  commit_and_upload(other_);
  node_.commit(other_.image());
  node_.lead(Epoch(2));
  for (int i = 0; i < 4; ++i) commit_and_upload(node_);
  maintain_after(Policy::kMinute);
  maintain_after(10 * Policy::kMinute);
  other_.commit(changed(other_.image(), 4, ++seed_));
  EXPECT_EQ(other_.upload().error().code, Errc::stale_epoch);
  EXPECT_THAT(describe(archive_.list()->level(0)), ElementsAre("0:2-2", "0:5-5"));

  other_.lead(Epoch(1));
  commit_and_upload(node_);
  for (int day = 0; day < 9; ++day) maintain_after(Policy::kDay);
  EXPECT_EQ(other_.upload().error().code, Errc::stale_epoch);
  EXPECT_THAT(describe(archive_.list()->level(0)), ElementsAre("0:6-6"));
}

TEST_F(BackupTest, LoneUploadsCostFewRequestsAndLittleMemory) {
  Policy policy;
  policy.snapshot_interval_ms = 6 * 60 * Policy::kMinute;
  policy.retention[Keep::within] = 12 * 60 * Policy::kMinute;
  TestNode node(store_, clock_, policy);
  node.lead(Epoch(1));
  constexpr std::uint64_t kWrites = 30 * 60;
  std::size_t most_known = 0;
  std::pair<std::int64_t, Image> kept;
  for (std::uint64_t minute = 1; minute <= kWrites; ++minute) {
    clock_.advance(Policy::kMinute - 1000);
    commit_and_upload(node);
    if (minute == kWrites - 11 * 60) kept = {clock_.wall_ms(), node.image()};
    if (minute % 60 != 0) continue;
    ASSERT_TRUE(node.maintainer().run().has_value());
    most_known = std::max(most_known, node.maintainer().known_objects());
  }
  EXPECT_LT(store_.creations, kWrites * 11 / 10);
  EXPECT_LT(store_.listings, kWrites / 20);
  EXPECT_LT(most_known, 100u);
  const Catalog catalog = archive_.list().value();
  EXPECT_LT(catalog.objects().size(), 20 * 60u) << "retention must reach the forgotten objects";
  EXPECT_LT(catalog.plan(catalog.head()).size(), 30u);
  EXPECT_TRUE(restored(AtTime{kept.first}) == kept.second);

  ASSERT_TRUE(store_.remove({key(0, kWrites - 310, kWrites - 310)}).has_value());
  const auto findings =
      check_history(store_, [&node] { return Result<History>(node.history().get()); }, std::nullopt, {});
  EXPECT_THAT(findings->lost.at(TestNode::kName).second.message, HasSubstr("lacks objects"));
}

TEST_F(BackupTest, MaintenanceListsOnlyIfItWasNotToldOfAnUpload) {
  commit_and_upload(node_);
  ASSERT_TRUE(node_.maintainer().run().has_value());
  for (const bool has_gap : {false, true}) {
    for (int i = 0; i < 3; ++i) commit_and_upload(node_);
    std::vector<Object> appended = archive_.list().value().level(0);
    const Txid head = appended.back().max;
    if (has_gap) appended.erase(appended.end() - 2);
    clock_.advance(Policy::kMinute);
    const std::uint64_t listings = store_.listings;
    ASSERT_TRUE(node_.maintainer().run(appended).has_value());
    EXPECT_EQ(store_.listings - listings, has_gap ? 1u : 0u);
    EXPECT_EQ(archive_.list().value().level(1).back().max, head);
  }
}

TEST_F(BackupTest, AnotherClusterIsRefusedUntilItTakesOver) {
  commit_and_upload(node_);
  other_.lead(Epoch(7));
  other_.commit(changed({}, 3, ++seed_));
  const auto refused = other_.upload();
  ASSERT_TRUE(refused.has_error());
  EXPECT_THAT(refused.error().message, HasSubstr("sluice repair backup app.db"));
  ASSERT_TRUE(other_.upload({.take_over = true}).has_value());
  EXPECT_TRUE(restored() == other_.image());
  EXPECT_TRUE(restored(Txid(1)) == node_.image());
}

TEST_F(BackupTest, RestoredCopyTakesOverOnlyIfTheOriginalHasStopped) {
  commit_and_upload(node_);
  other_.lead(Epoch(1));
  other_.commit(node_.image());
  ASSERT_TRUE(other_.upload().has_value());
  EXPECT_EQ(archive_.list()->head(), Txid(1));
  commit_and_upload(node_);
  other_.commit(changed(other_.image(), 4, ++seed_));
  EXPECT_EQ(other_.upload().error().code, Errc::position);
  EXPECT_TRUE(restored() == node_.image());
}

TEST_F(BackupTest, OldDiskOfAStaticPrimaryIsRefused) {
  commit_and_upload(node_);
  other_.commit(node_.image());
  other_.follow(node_);
  commit_and_upload(node_);
  other_.lead(Epoch(2), storage::EpochStart::static_lease);
  EXPECT_THAT(other_.upload().error().message, HasSubstr("has commits that this node lacks"));
}

TEST_F(BackupTest, CommitsThatAnElectionDiscardedSurviveCompaction) {
  commit_and_upload(node_);
  other_.commit(node_.image());
  other_.follow(node_);
  commit_and_upload(node_);
  other_.lead(Epoch(2));
  commit_and_upload(other_);
  ASSERT_EQ(other_.kept().size(), 1u);
  for (const std::int64_t minutes : {1, 10, 120}) {
    clock_.advance(minutes * Policy::kMinute);
    ASSERT_TRUE(other_.maintainer().run().has_value());
  }
  EXPECT_TRUE(restored(AtTime{other_.kept()[0].timestamp_ms}) == node_.image());
  EXPECT_TRUE(restored() == other_.image());
}

TEST_F(BackupTest, FailoverWithoutALossKeepsNoPoint) {
  commit_and_upload(node_);
  other_.commit(node_.image());
  other_.commit(changed(other_.image(), 4, ++seed_));
  other_.follow(node_);
  other_.lead(Epoch(2));
  other_.restart_log();
  ASSERT_TRUE(other_.upload().has_value());
  EXPECT_TRUE(other_.kept().empty());
}

TEST_F(BackupTest, RestoreNamesACorruptObjectAndNeverReturnsAnOlderState) {
  for (int i = 0; i < 3; ++i) commit_and_upload(node_);
  for (const std::string& name : {key(0, 2, 2), key(0, 3, 3)}) {
    const Bytes intact = store_.content(name);
    for (std::size_t at = 0; at < intact.size(); at += 7) {
      store_.content(name)[at] ^= std::byte{0x10};
      ChecksumTable table;
      const auto replayed = replay(archive_, {Latest{}, 1}, table);
      // The LZ4 frame's descriptor has bits without an effect on the content.
      if (replayed.has_value()) {
        EXPECT_EQ(replayed->checksum, node_.database().pos().checksum) << at;
      } else {
        EXPECT_THAT(replayed.error().message, HasSubstr(name)) << at;
      }
      store_.content(name) = intact;
    }
  }
}

TEST_F(BackupTest, RestoreBypassesACorruptObjectThatAnotherLevelReplaces) {
  for (int i = 0; i < 3; ++i) commit_and_upload(node_);
  maintain_after(Policy::kMinute);
  store_.content(key(1, 2, 3)).back() ^= std::byte{1};
  EXPECT_TRUE(restored() == node_.image());
  EXPECT_THAT(node_.maintainer().verify([] { return false; }).error().message, HasSubstr(key(1, 2, 3)));
}

TEST_F(BackupTest, MaintenanceContinuesAfterARepair) {
  for (int i = 0; i < 3; ++i) commit_and_upload(node_);
  store_.content(key(0, 2, 2)).back() ^= std::byte{1};
  clock_.advance(Policy::kMinute);
  EXPECT_THAT(node_.maintainer().run().error().message, HasSubstr(key(0, 2, 2)));
  ASSERT_TRUE(node_.upload({.snapshot = true}).has_value());
  for (int i = 0; i < 2; ++i) commit_and_upload(node_);
  maintain_after(Policy::kMinute);
  EXPECT_THAT(describe(archive_.list()->level(1)), ElementsAre("1:5-6"));
  EXPECT_TRUE(node_.maintainer().verify([] { return false; }).has_value());
}

TEST_F(BackupTest, PageReaderFetchesLittleAndSurvivesCompaction) {
  commit_and_upload(node_, 8000);
  commit_and_upload(node_, 9000);
  const Image wanted = node_.image();
  PageReader reader(archive_, RestorePlanner(archive_, Latest{}).plan().value());
  EXPECT_TRUE(
      std::ranges::equal(reader.read(100'001, 700).value(), ByteView(wanted.bytes).subspan(100'001, 700)));
  EXPECT_LT(store_.bytes_read(), wanted.bytes.size() / 50);
  clock_.advance(Policy::kMinute);
  commit_and_upload(node_, 9000);
  maintain_after(Policy::kMinute);
  maintain_after(10 * Policy::kMinute);
  EXPECT_TRUE(std::ranges::equal(reader.read(wanted.bytes.size() - 512, 4096).value(),
                                 ByteView(wanted.bytes).last(512)));
}

}  // namespace
}  // namespace sluice::backup::testing
