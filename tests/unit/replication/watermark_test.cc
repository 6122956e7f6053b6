#include "replication/receiver/watermark_tracker.h"
#include "tests/unit/replication/stream_fixture.h"

namespace sluice::replication::testing {
namespace {

TEST(WatermarkTracker, ReachesAWatermarkOnlyAfterAllEarlierOnes) {
  WatermarkTracker tracker;
  tracker.announce({{1, 10}, {{"a.db", Txid(2)}}, true});
  tracker.announce({{1, 20}, {{"b.db", Txid(1)}}, true});
  tracker.applied("b.db", Txid(1));
  EXPECT_FALSE(tracker.take_reached());
  tracker.applied("a.db", Txid(2));
  EXPECT_EQ(tracker.take_reached(), (Watermark{1, 20}));
  EXPECT_FALSE(tracker.take_reached());
}

TEST(WatermarkTracker, WaitsForTheLastFrameButNotForARemovedDatabase) {
  WatermarkTracker tracker;
  tracker.announce({{1, 10}, {}, false});
  EXPECT_FALSE(tracker.take_reached());
  tracker.announce({{1, 10}, {{"a.db", Txid(2)}}, true});
  EXPECT_FALSE(tracker.take_reached());
  tracker.removed("a.db");
  EXPECT_EQ(tracker.take_reached(), (Watermark{1, 10}));
}

TEST(WatermarkTracker, ReplicaThatIsFarBehindNeverReportsEarly) {
  WatermarkTracker tracker;
  for (std::uint64_t n = 1; n <= 1000; ++n) tracker.announce({{1, n}, {{"a.db", Txid(n)}}, true});
  Watermark reached;
  for (std::uint64_t n = 1; n <= 1000; ++n) {
    tracker.applied("a.db", Txid(n));
    reached = tracker.take_reached().value_or(reached);
    ASSERT_LE(reached.time_us, n);
  }
  EXPECT_EQ(reached.time_us, 1000U);
}

TEST(WatermarkTracker, RefusesEndlessNames) {
  WatermarkTracker tracker;
  int accepted = 0;
  while (accepted < 200'000 &&
         tracker.announce({{1, 1}, {{std::to_string(accepted) + std::string(1000, 'a'), Txid(1)}}, true}))
    ++accepted;
  EXPECT_LT(accepted, 200'000);
}

TEST(WatermarkStream, ReplicaReachesAWatermarkWhenItHasAppliedEveryDatabase) {
  TestPrimary primary(quick());
  auto& a = primary.database("a.db");
  auto& b = primary.database("b.db");
  a.commit(3, 0);
  b.commit(3, 0);
  primary.publisher().publish_watermark({1, 10});  // before the replica connects
  std::atomic<std::uint64_t> reached{0};
  TestReplica replica(primary.url());
  replica.options().on_watermark = [&reached](Watermark watermark) { reached = watermark.time_us; };
  replica.start();
  ASSERT_TRUE(eventually([&] { return reached == 10; }));

  const auto held = replica.fake().fake("b.db");
  held->hold();
  b.commit(3, 1);
  primary.publisher().publish_watermark({1, 20});
  EXPECT_TRUE(replica.reaches("a.db", a.commit(3, 1)));
  EXPECT_EQ(reached, 10U);
  held->release();
  EXPECT_TRUE(eventually([&] { return reached == 20; }));

  // Only a new connection can tell whether the replica's TXIDs belong to a later epoch's history.
  primary.publisher().publish_watermark({2, 30});
  EXPECT_TRUE(replica.reaches("a.db", a.commit(3, 1)));
  EXPECT_TRUE(replica.reaches("a.db", a.commit(3, 1)));
  EXPECT_EQ(reached, 20U);
}

}  // namespace
}  // namespace sluice::replication::testing
