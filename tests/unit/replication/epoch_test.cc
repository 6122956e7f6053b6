// Tests epochs in the replication stream (decision 0009): replicas reject a stale primary and report when
// they have caught up, and a new primary fetches missing commits.
#include <gtest/gtest.h>

#include "replication/receiver/puller.h"
#include "tests/unit/replication/stream_fixture.h"
#include "tests/unit/replication/test_proxy.h"

namespace sluice::replication::testing {
namespace {

class EpochStream : public ::testing::Test {
 protected:
  std::unique_ptr<storage::EpochStore> open_epochs(const std::string& name) {
    auto opened = storage::EpochStore::open(real_file_system(), dir.path() + "/" + name);
    EXPECT_TRUE(opened.has_value());
    return std::move(*opened);
  }

  PublisherOptions in_epoch(Epoch epoch) {
    PublisherOptions options = quick();
    options.epoch = epoch;
    options.quorum = &quorum;
    return options;
  }
  bool has_quorum(const std::string& name, Txid txid) {
    return quorum.wait(name, txid, monotonic_now()).has_value();
  }

  TempDir dir{TempDir::memory_parent()};
  std::unique_ptr<storage::EpochStore> epochs = open_epochs("epochs");
  Quorum quorum{{[](std::string_view) { return storage::SyncMode{2}; }}};
};

TEST_F(EpochStream, CaughtUpReplicaAdoptsEpochAndCountsTowardQuorum) {
  TestPrimary primary(in_epoch(Epoch(4)));
  auto& a = primary.database("a.db");
  auto& b = primary.database("b.db");
  const Pos first = a.commit(20, 0);
  b.commit(20, 0);
  TestReplica replica(primary.url());
  replica.fake().take_part(*epochs);
  const auto held_up = replica.fake().fake("b.db");
  held_up->hold();
  replica.start();
  ASSERT_TRUE(replica.reaches("a.db", first));
  ASSERT_TRUE(eventually([&] { return held_up->waiting(); }));
  // All of one database, and nothing of the other.
  EXPECT_FALSE(has_quorum("a.db", first.txid));
  EXPECT_EQ(epochs->adopted(), Epoch(0));
  held_up->release();
  ASSERT_TRUE(eventually(
      [&] { return has_quorum("a.db", first.txid) && has_quorum("b.db", b.database().pos().txid); }));
  EXPECT_EQ(epochs->numbers(), (storage::EpochNumbers{Epoch(4), Epoch(4), primary.store().node_id()}));
  EXPECT_EQ(primary.publisher().replicas().at(0).adopted, Epoch(4));
  EXPECT_TRUE(replica.status().adopted);
  const Pos next = a.commit(20, 3);
  EXPECT_TRUE(eventually([&] { return has_quorum("a.db", next.txid); }));
  // It counts at once when it comes again.
  replica.stop();
  const Pos last = a.commit(20, 3);
  replica.start();
  EXPECT_TRUE(eventually([&] { return has_quorum("a.db", last.txid); }));
}

// This time determines which replicas may succeed an asynchronous primary.
TEST_F(EpochStream, ReportsWhenReplicaWasLastCaughtUp) {
  TestPrimary primary(in_epoch(Epoch(4)));
  auto& a = primary.database("a.db");
  primary.database("b.db").commit(20, 0);
  const auto confirmed = [&] {
    const auto replicas = primary.publisher().replicas();
    return replicas.empty() ? std::optional<MonotonicTime>() : replicas[0].confirmed;
  };
  const auto confirms = [&](MonotonicTime since) {
    return eventually([&] { return confirmed() && *confirmed() >= since; });
  };
  TestReplica replica(primary.url());
  replica.fake().take_part(*epochs);
  replica.start();
  ASSERT_TRUE(replica.reaches("a.db", a.commit(20, 0)));
  EXPECT_TRUE(confirms(system_clock().now())) << "with nothing to send, too";
  const auto held_up = replica.fake().fake("a.db");
  held_up->hold();
  const Pos late = a.commit(20, 1);
  const MonotonicTime after = system_clock().now();
  ASSERT_TRUE(eventually([&] { return held_up->waiting(); }));
  std::this_thread::sleep_for(std::chrono::milliseconds(10 * quick().heartbeat_ms));
  EXPECT_LT(confirmed(), after);
  held_up->release();
  ASSERT_TRUE(replica.reaches("a.db", late));
  EXPECT_TRUE(confirms(system_clock().now()));
  replica.stop();
  replica.start();
  EXPECT_TRUE(confirms(system_clock().now())) << "what it had before it came again counts";
}

TEST_F(EpochStream, ReplicaDisconnectsFromStalePrimary) {
  TestPrimary primary(in_epoch(Epoch(4)));
  auto& db = primary.database("a.db");
  TestReplica replica(primary.url());
  replica.fake().take_part(*epochs);
  replica.start();
  ASSERT_TRUE(replica.reaches("a.db", db.commit(20, 0)));
  ASSERT_TRUE(replica.synced());
  // While the stream runs, and with nothing to send.
  ASSERT_TRUE(epochs->promise(Epoch(6)).has_value());
  EXPECT_TRUE(eventually([&] {
    return !replica.status().connected && replica.status().last_error.find("6") != std::string::npos;
  })) << replica.status().last_error;
  EXPECT_TRUE(eventually([&] { return primary.publisher().replicas().empty(); }));
}

TEST_F(EpochStream, SnapshotCarriesHistorySamples) {
  TestPrimary primary(in_epoch(Epoch(4)));
  auto& db = primary.database("a.db");
  TestReplica replica(primary.url());
  replica.fake().take_part(*epochs);
  replica.start();
  Pos common;
  for (int i = 0; i < 5; ++i) common = db.commit(20, 2);
  ASSERT_TRUE(replica.reaches("a.db", common));
  replica.stop();
  replica.fake().find("a.db")->wander_off();  // a commit of its own
  db.commit(20, 2);
  const Pos newest = db.commit(20, 2);
  replica.start();
  ASSERT_TRUE(replica.reaches("a.db", newest));
  const storage::History told = replica.fake().find("a.db")->history();
  EXPECT_EQ(told.primary_epoch, Epoch(4));
  EXPECT_EQ(told.primary, primary.store().node_id());
  EXPECT_FALSE(told.from.has_value());
  EXPECT_NE(std::find(told.history_samples.begin(), told.history_samples.end(), common),
            told.history_samples.end());
}

// The member has no primary and has never been in sync.
TEST_F(EpochStream, NewPrimaryPullsRequestedDatabasesFromMember) {
  PublisherOptions options = quick();
  options.relay = &kNoUpstream;
  TestPrimary member(options);
  const Pos a = member.database("a.db").commit(20, 0);
  member.database("b.db").commit(20, 0);
  FakeReplica here;
  here.take_part(*epochs);
  here.fake("mine.db");
  ThreadPool pool("puller", 2);
  ASSERT_TRUE(epochs->promise(Epoch(9)).has_value());
  SubscriberOptions source;
  source.primary_url = member.url();
  source.hostname = "candidate";
  source.node_id = NodeId(5);
  source.pull_for = Epoch(9);
  const auto go_on = [] { return Result<void>(); };
  const auto pulled = pull_databases(here, system_clock(), pool, source, {"a.db"}, go_on);
  ASSERT_TRUE(pulled.has_value()) << pulled.error().message;
  EXPECT_EQ(here.find("a.db")->pos(), a);
  EXPECT_EQ(here.find("a.db")->history().primary_epoch, Epoch(9));
  EXPECT_EQ(here.find("b.db"), nullptr);
  EXPECT_TRUE(here.discarded().empty());

  EXPECT_EQ(pull_databases(here, system_clock(), pool, source, {"mine.db"}, go_on).error().code,
            Errc::not_found);
  EXPECT_TRUE(here.discarded().empty());
  ASSERT_TRUE(epochs->promise(Epoch(10)).has_value());  // another candidate has a later epoch
  member.database("a.db").commit(20, 1);
  EXPECT_TRUE(pull_databases(here, system_clock(), pool, source, {"a.db"}, go_on).has_error());
}

TEST(Pull, ContinuesAChangeSetThatNoConnectionCarriesWhole) {
  TestPrimary member(quick());
  const Pos pos = member.database("a.db").commit(800, 0);
  const std::uint64_t size = member.database("a.db").database().log().find(pos.txid)->info.length;
  ASSERT_GT(size, 1'500'000u);
  TestProxy proxy(member.port());
  proxy.cut_after(size * 2 / 3);
  FakeReplica here;
  ThreadPool pool("pull", 2);
  SubscriberOptions source;
  source.primary_url = proxy.url();
  source.node_id = NodeId(5);
  source.pull_for = Epoch(9);
  const auto pulled =
      pull_databases(here, system_clock(), pool, source, {"a.db"}, [] { return Result<void>(); });
  ASSERT_TRUE(pulled.has_value()) << pulled.error().message;
  EXPECT_GE(proxy.connections(), 2u);
  EXPECT_EQ(here.find("a.db")->pos(), pos);
}

}  // namespace
}  // namespace sluice::replication::testing
