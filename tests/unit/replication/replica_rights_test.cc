// Tests the primary against a compromised replica whose credential has only the role replica (I16).
#include <gmock/gmock.h>

#include "replication/sender/manifest_filter.h"
#include "tests/unit/replication/raw_peer.h"
#include "tests/unit/replication/stream_fixture.h"

namespace sluice::replication::testing {
namespace {

using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::Key;

class CompromisedReplica : public ::testing::Test {
 protected:
  CompromisedReplica() { primary_.rights.may_be_member = false; }
  PublisherOptions options() {
    PublisherOptions options = quick();
    options.quorum = &quorum_;
    return options;
  }
  RawPeer greet(Hello hello, std::vector<Positions::Entry> positions = {}) {
    RawPeer peer = RawPeer::to_primary(primary_.port());
    hello.node_id = NodeId(99);
    peer.send(hello);
    peer.send(Positions{std::move(positions), true});
    return peer;
  }
  static std::string refusal(RawPeer peer) {
    return peer.read_until<ErrorFrame>().value_or(ErrorFrame{}).text;
  }

  Quorum quorum_{{[](std::string_view) { return storage::SyncMode{2}; }}};
  TestPrimary primary_{options()};
};

TEST_F(CompromisedReplica, IsListedUnderAnIdThatItCannotChoose) {
  std::vector<RawPeer> peers;
  for (const char* holder : {"one credential", "another"}) {
    primary_.rights.holder = holder;
    ASSERT_TRUE(peers.emplace_back(greet({})).read_until<Ready>());
  }
  std::set<NodeId> ids{NodeId(99)};
  for (const ReplicaStatus& replica : primary_.publisher().replicas()) {
    EXPECT_FALSE(replica.is_member);
    EXPECT_TRUE(ids.insert(replica.node_id).second);
  }
  EXPECT_EQ(ids.size(), 3u);
}

TEST_F(CompromisedReplica, CannotCountTowardsAQuorum) {
  const Pos pos = primary_.database("a.db").commit(3, 0);
  Hello later;
  later.promised = Epoch(9);
  EXPECT_NE(refusal(greet(later)), "");
  EXPECT_NE(refusal(greet({}, {{"a.db", pos, Epoch(9), false}})), "");

  const auto claim_everything = [&] {
    Hello hello;
    hello.promised = hello.adopted = Epoch(1);
    RawPeer peer = greet(hello, {{"a.db", pos, Epoch(1), false}});
    const DatabaseStart start = peer.read_until<DatabaseStart>().value();
    Heartbeat heartbeat;
    heartbeat.adopted = heartbeat.promised = Epoch(1);
    peer.send(heartbeat);
    peer.send(Ack{start.id, start.attempt, pos.txid, pos.txid, 0});
    peer.send(Ready{});  // a protocol error, which the primary sees after the other frames
    EXPECT_TRUE(peer.closed());
  };
  claim_everything();
  EXPECT_FALSE(quorum_.wait("a.db", pos.txid, monotonic_now()));

  primary_.rights.may_be_member = true;  // shows that the frames are effective
  claim_everything();
  EXPECT_TRUE(quorum_.wait("a.db", pos.txid, monotonic_now()));
}

TEST_F(CompromisedReplica, CannotPull) {
  Hello hello;
  hello.pull = true;
  EXPECT_THAT(refusal(greet(hello)), HasSubstr("only a member"));
}

TEST_F(CompromisedReplica, LosesTheIdOfAMemberEvenIfItConnectsFirst) {
  Hello hello;
  RawPeer impostor = greet(hello);
  ASSERT_TRUE(impostor.read_until<Ready>());
  primary_.rights.may_be_member = true;
  RawPeer member = greet(hello);
  ASSERT_TRUE(member.read_until<Ready>());
  std::optional<ErrorFrame> error;
  ASSERT_TRUE(eventually([&] {
    member.send(Heartbeat{});
    impostor.send(Heartbeat{});
    error = impostor.read_until<ErrorFrame>(std::chrono::milliseconds(20));
    return error.has_value();
  }));
  EXPECT_EQ(error->code, WireError::duplicate_id);
  EXPECT_FALSE(member.read_until<ErrorFrame>(std::chrono::milliseconds(20)));
}

TEST_F(CompromisedReplica, LearnsNothingAboutOtherDatabases) {
  primary_.rights.databases.patterns = {"public/*"};
  auto& secret = primary_.database("secret.db");
  const Pos pos = secret.commit(3, 0);
  Hello hello;
  for (const std::vector<std::string>& wider :
       {std::vector<std::string>{}, {"*"}, {"public/a.db", "secret.db"}}) {
    hello.databases.patterns = wider;
    EXPECT_THAT(refusal(greet(hello)), HasSubstr("--databases 'public/*'"));
  }
  hello.databases.patterns = {"public/*"};
  EXPECT_THAT(refusal(greet(hello, {{"secret.db", pos, Epoch(1), false}})), HasSubstr("not subscribed"));

  RawPeer peer = greet(hello);
  ASSERT_TRUE(peer.read_until<Ready>());
  secret.commit(3, 1);
  primary_.publisher().publish_watermark({1, 1});
  const std::optional<Message> next = peer.read();
  ASSERT_TRUE(next && std::holds_alternative<WatermarkFrame>(*next));
  EXPECT_TRUE(std::get<WatermarkFrame>(*next).databases.empty());
  primary_.database("public/a.db").commit(3, 0);
  EXPECT_EQ(peer.read_until<DatabaseStart>().value().name, "public/a.db");
}

TEST(ManifestFilter, SendsOnlyThePathsOfTheSubscription) {
  using storage::EntryType;
  const DatabaseFilter databases{{"tenants/eu/*"}};
  ManifestFilter filter;
  storage::ManifestUpdate update;
  for (const char* path : {"", "tenants", "tenants/eu", "tenants/us"})
    update.entries[path].type = EntryType::directory;
  for (const char* path : {"main.db", "tenants/eu/a.db", "tenants/us/b.db"})
    update.entries[path].type = EntryType::database;
  ASSERT_TRUE(filter.apply(databases, update));
  EXPECT_THAT(update.entries,
              ElementsAre(Key(""), Key("tenants"), Key("tenants/eu"), Key("tenants/eu/a.db")));

  update.entries = {{"main.db", {}}, {"tenants/eu/a.db", {}}};
  update.former = {{"7/main.db", {EntryType::database}}, {"7/tenants/eu/a.db", {EntryType::database}}};
  update.renames = {{.from = "main.db", .to = "tenants/eu/b.db"}, {.from = "tenants/eu/a.db", .to = "c.db"}};
  ASSERT_TRUE(filter.apply(databases, update));
  ASSERT_EQ(update.renames.size(), 1u);
  EXPECT_EQ(update.renames.front().from, "");
  EXPECT_THAT(update.former, ElementsAre(Key("7/tenants/eu/a.db")));
  EXPECT_THAT(update.entries, ElementsAre(Key("tenants/eu/a.db")));
}

}  // namespace
}  // namespace sluice::replication::testing
