// Tests the calls by which a candidate obtains a member's promise and fetches missing data.
#include "server/api/election_rpc.h"

#include <gtest/gtest.h>
#include <unistd.h>

#include "storage/divergence/diverged.h"
#include "tests/unit/apply/support.h"
#include "tests/unit/replication/test_primary.h"

namespace sluice::server {
namespace {

using sluice::test::TempDir;
using storage::apply_test::difference;
using storage::apply_test::ReplicaNode;
using storage::apply_test::Source;

TEST(ElectionRpc, PromiseRoundTrip) {
  cluster::Promise promise;
  promise.id = NodeId(0xfedcba9876543210);
  promise.adopted = Epoch(3);
  promise.counter = 4;
  promise.lineage = {7, {{Epoch(3), 9}}};
  promise.lease = cluster::LeaseKind::static_replica;
  promise.databases["tenants/50 %.db"] = {{Txid(7), Checksum(~std::uint64_t{0})}, Epoch(2)};
  promise.databases["not utf-8 \xff\xfe\".db"] = {{Txid(1), Checksum(5)}, Epoch(1)};
  for (int i = 0; i < 10'000; ++i)
    promise.databases[std::to_string(i)] = {{Txid(i + 1), Checksum(9)}, Epoch(3)};
  const auto read = parse_promise(promise_json(promise));
  ASSERT_TRUE(read.has_value()) << read.error().message;
  EXPECT_EQ(read->id, promise.id);
  EXPECT_EQ(read->adopted, promise.adopted);
  EXPECT_EQ(read->counter, promise.counter);
  EXPECT_EQ(read->lineage, promise.lineage);
  EXPECT_EQ(read->lease, promise.lease);
  ASSERT_EQ(read->databases.size(), promise.databases.size());
  for (const auto& [name, holding] : promise.databases) {
    ASSERT_TRUE(read->databases.contains(name)) << name;
    EXPECT_EQ(read->databases.at(name).pos, holding.pos);
    EXPECT_EQ(read->databases.at(name).epoch, holding.epoch);
  }
  for (const char* text :
       {"", "[]", "{}", R"({"node_id":"x","adopted":1,"databases":[]})",
        R"({"node_id":"0000000000000001","adopted":1,"databases":[["../a","0","0",1]]})"}) {
    EXPECT_EQ(parse_promise(text).error().code, Errc::protocol) << text;
  }
}

/// Grants the upgrade, as a node's HTTP server does.
void upgrade(int socket) {
  std::string request;
  char c = 0;
  while (!request.ends_with("\r\n\r\n") && ::read(socket, &c, 1) == 1) request += c;
  const std::string_view answer =
      "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: sluice\r\n\r\n";
  EXPECT_EQ(::write(socket, answer.data(), answer.size()), static_cast<ssize_t>(answer.size()));
}

/// A replica without a primary that others can ask.
class Member {
 public:
  explicit Member(const std::string& data) : node(data) {
    replication::PublisherOptions options;
    options.hostname = "member";
    options.relay = &replication::testing::kNoUpstream;
    publisher = replication::Publisher::create(node.store(), system_clock(), pool, options);
    listener = std::make_unique<replication::testing::Listener>([this](UniqueFd socket) {
      upgrade(socket.get());
      publisher->accept(net::make_stream({std::move(socket)}), "here", {});
    });
  }
  ~Member() {
    listener->stop();
    publisher->stop();
  }
  ReplicaNode node;
  ThreadPool pool{"member", 2};
  std::unique_ptr<replication::Publisher> publisher;
  std::unique_ptr<replication::testing::Listener> listener;
};

void step(Source& source, int number) {
  source.sql().exec("CREATE TABLE IF NOT EXISTS t(n)");
  source.sql().exec("INSERT INTO t VALUES(" + std::to_string(number) + ")");
}

TEST(ElectionRpc, PullReplacesLocalContentWithMemberContent) {
  TempDir dir;
  Member member(dir.path() + "/member");
  ReplicaNode here(dir.path() + "/here");
  Source theirs(dir.path() + "/theirs.db", 1024, "WAL");
  Source ours(dir.path() + "/ours.db", 1024, "WAL");
  for (int i = 0; i < 3; ++i) {
    step(theirs, i);
    step(ours, i);
    ASSERT_TRUE(member.node.apply("a.db", theirs.next()).has_value());
    ASSERT_TRUE(here.apply("a.db", ours.next()).has_value());
  }
  ASSERT_EQ(ours.pos(), theirs.pos());
  // This node was cut off, and wrote on; the others had another primary, and wrote less.
  for (int i = 0; i < 3; ++i) {
    step(ours, 100 + i);
    ASSERT_TRUE(here.apply("a.db", ours.next()).has_value());
  }
  theirs.epoch = Epoch(2);
  step(theirs, 200);
  ASSERT_TRUE(member.node.apply("a.db", theirs.next()).has_value());
  Source alone(dir.path() + "/alone.db", 1024, "WAL");
  step(alone, 1);
  ASSERT_TRUE(here.apply("gone.db", alone.next()).has_value());

  const auto own = promise_locally(here.store(), &here.replica(), Epoch(3));
  ASSERT_TRUE(own.has_value());
  EXPECT_EQ(own->databases.at("a.db").pos, ours.pos());
  const auto answer = promise_locally(member.node.store(), &member.node.replica(), Epoch(3));
  ASSERT_TRUE(answer.has_value());
  EXPECT_EQ(answer->databases.at("a.db").pos, theirs.pos());
  EXPECT_EQ(answer->databases.at("a.db").epoch, Epoch(2));
  auto wanted = answer->databases;
  wanted["gone.db"] = {};
  ThreadPool pool("here", 2);
  const PullContext context{here.store(), here.replica(), pool, "here", {}};
  const cluster::Member from{member.node.store().node_id(), "member", member.listener->url(), false};
  const auto go_on = [] { return Result<void>(); };
  const auto pulled = pull(context, from, wanted, go_on);
  ASSERT_TRUE(pulled.has_value()) << pulled.error().message;
  EXPECT_EQ(here.database("a.db")->logged(), theirs.pos());
  EXPECT_EQ(difference(here.path("a.db"), theirs.content()), "");
  EXPECT_EQ(here.store().find("gone.db"), nullptr);

  const auto kept = storage::LostAndFound(here.store()).list();
  ASSERT_TRUE(kept.has_value());
  ASSERT_EQ(kept->size(), 2u);
  EXPECT_EQ(kept->at(0).database, "a.db");
  EXPECT_EQ(kept->at(0).change_sets, 3u);
  EXPECT_EQ(kept->at(1).database, "gone.db");
  EXPECT_TRUE(pull(context, from, wanted, go_on).has_value());  // nothing to do
  EXPECT_EQ(promise_locally(here.store(), &here.replica(), Epoch(2)).error().code, Errc::stale_epoch);
}

}  // namespace
}  // namespace sluice::server
