// Tests that a clean shutdown of the primary delivers all change sets to the connected replicas.
#include <future>

#include "tests/support/timing.h"
#include "tests/unit/replication/stream_fixture.h"

namespace sluice::replication::testing {
namespace {

using std::chrono::steady_clock;

PublisherOptions patient(int stop_wait_ms) {
  PublisherOptions options = quick();
  options.stop_wait_ms = stop_wait_ms;
  return options;
}

TEST(StreamStop, ConnectedReplicasGetTheLastChangeSets) {
  TestPrimary primary(patient(20'000));
  auto& db = primary.database("a.db");
  auto& other = primary.database("b.db");
  TestReplica replica(primary.url());
  replica.start();
  ASSERT_TRUE(replica.reaches("a.db", db.commit(10, 0)));
  ASSERT_TRUE(replica.reaches("b.db", other.commit(10, 0)));
  // The replica is busy with the first of them when the primary stops.
  replica.fake().fake("a.db")->hold();
  for (int i = 0; i < 20; ++i) db.commit(200, 150);
  other.commit(10, 2);
  ASSERT_TRUE(eventually([&] { return replica.fake().fake("a.db")->waiting(); }));
  auto stopped = std::async(std::launch::async, [&] { primary.publisher().stop(); });
  ASSERT_TRUE(replica.reaches("b.db", other.database().pos()));
  EXPECT_NE(stopped.wait_for(std::chrono::milliseconds(50)), std::future_status::ready)
      << "the replica lacks something";
  replica.fake().fake("a.db")->release();
  ASSERT_EQ(stopped.wait_for(std::chrono::seconds(20)), std::future_status::ready);
  // No wait is needed because stop() waited for the replica.
  EXPECT_EQ(replica.pos("a.db"), db.database().pos());
  expect_same(db, replica);
}

TEST(StreamStop, BacklogNamesTheMissingDatabaseAndOutlastsTheConnection) {
  TestPrimary primary(quick());
  auto& db = primary.database("a.db");
  TestReplica replica(primary.url());
  replica.start();
  const auto has_everything = [&] {
    const std::vector<Backlog> backlogs = primary.publisher().backlogs();
    return backlogs.size() == 1 && backlogs[0].is_empty();
  };
  ASSERT_TRUE(replica.reaches("a.db", db.commit(10, 0)));
  replica.fake().fake("a.db")->hold();
  db.commit(10, 2);
  const std::vector<Backlog> held = primary.publisher().backlogs();
  replica.fake().fake("a.db")->release();
  ASSERT_EQ(held.size(), 1u);
  EXPECT_EQ(held[0].missing, "the last commits of a.db");
  ASSERT_TRUE(eventually(has_everything));
  EXPECT_GT(primary.publisher().backlogs().at(0).progress, held[0].progress);

  replica.stop();
  ASSERT_TRUE(eventually([&] { return primary.publisher().replicas().empty(); }));
  EXPECT_TRUE(has_everything());
  db.commit(10, 2);
  EXPECT_FALSE(has_everything());
  EXPECT_TRUE(primary.publisher().backlogs().at(0).has_left());
}

TEST(StreamStop, GoodbyeFollowsTheAcknowledgementsThatAreBeingSent) {
  for (int round = 0; round < 20; ++round) {
    TestPrimary primary(patient(60'000));
    auto& db = primary.database("a.db");
    TestReplica replica(primary.url());
    replica.start();
    ASSERT_TRUE(replica.reaches("a.db", db.commit(10, 0)));
    std::jthread writer([&db](const std::stop_token& token) {
      for (int i = 0; i < 1000 && !token.stop_requested(); ++i) db.commit(10, 2);
    });
    replica.stop();
    writer = {};
    ASSERT_TRUE(eventually([&] { return primary.publisher().replicas().empty(); }));
    ASSERT_TRUE(primary.publisher().backlogs().at(0).has_left()) << round;
  }
}

TEST(StreamStop, StopTimesOutOnHungReplica) {
  TestPrimary primary(patient(300));
  auto& db = primary.database("a.db");
  TestReplica replica(primary.url());
  replica.start();
  ASSERT_TRUE(replica.reaches("a.db", db.commit(10, 0)));
  replica.fake().fake("a.db")->hold();
  db.commit(10, 2);
  const auto begin = steady_clock::now();
  primary.publisher().stop();
  const auto took = steady_clock::now() - begin;
  EXPECT_GE(took, std::chrono::milliseconds(290));
  EXPECT_ELAPSED_LT(took, std::chrono::seconds(5));
  replica.fake().fake("a.db")->release();
}

TEST(StreamStop, StopDoesNotWaitForCaughtUpReplicas) {
  TestPrimary primary(patient(20'000));
  auto& db = primary.database("a.db");
  TestReplica replica(primary.url());
  replica.start();
  ASSERT_TRUE(replica.reaches("a.db", db.commit(10, 0)));
  TestReplica gone(primary.url(), NodeId(98));
  gone.start();
  ASSERT_TRUE(gone.reaches("a.db", db.database().pos()));
  gone.stop();
  const auto begin = steady_clock::now();
  primary.publisher().stop();
  EXPECT_ELAPSED_LT(steady_clock::now() - begin, std::chrono::seconds(5));
}

}  // namespace
}  // namespace sluice::replication::testing
