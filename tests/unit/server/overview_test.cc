#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "api/protection.h"
#include "host/cluster_table.h"
#include "server/overview/local_view.h"
#include "server/overview/merge_views.h"
#include "server/overview/problems.h"

namespace sluice::server {
namespace {

using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::IsEmpty;
using ::testing::StartsWith;

constexpr std::int64_t kNow_ms = 1'000'000;

std::string url_of(std::uint64_t node) {
  return "http://node" + std::to_string(node);
}

/// Node `number` of a healthy cluster of three, which `primary` leads in `epoch`.
NodeStatus member(std::uint64_t number, std::uint64_t primary = 1, std::uint64_t epoch = 1) {
  NodeStatus status;
  status.node_id = NodeId(number);
  status.hostname = "node" + std::to_string(number);
  status.advertise_url = url_of(number);
  status.epoch = status.epochs.adopted = Epoch(epoch);
  status.election.emplace();
  for (std::uint64_t i = 1; i <= 3; ++i)
    status.election->members.push_back({NodeId(i), "node" + std::to_string(i), url_of(i)});
  if (number == primary) return status;
  status.role = storage::Role::replica;
  status.primary_url = url_of(primary);
  status.primary_hostname = "node" + std::to_string(primary);
  status.subscriber.emplace();
  status.subscriber->connected = status.subscriber->synced = true;
  status.subscriber->path = {NodeId(primary)};
  status.subscriber->epoch = Epoch(epoch);
  status.subscriber->lag_ms = 3;
  return status;
}

/// The view passes through JSON, as it does between nodes.
PeerView answer(const NodeStatus& status, const StatusHistory& history = {}) {
  return {status.advertise_url, parse_cluster_status(cluster_json(local_view(status, history, kNow_ms)))};
}

PeerView silence(std::uint64_t node) {
  return {url_of(node), make_error(Errc::unavailable, "refused")};
}

ClusterStatus overview(const NodeStatus& own, const std::vector<PeerView>& peers,
                       const StatusHistory& history = {}) {
  return merge_views(local_view(own, history, kNow_ms), peers);
}

std::vector<std::string> messages(const std::vector<Problem>& problems) {
  std::vector<std::string> lines;
  lines.reserve(problems.size());
  for (const Problem& problem : problems) lines.push_back(problem.node + ": " + problem.message);
  return lines;
}

DatabaseStatus& add_database(NodeStatus& status, const std::string& name) {
  DatabaseStatus& database = status.databases.emplace_back();
  database.name = name;
  database.pages = 1;
  database.page_size = 4096;
  return database;
}

TEST(Overview, ReplicaShowsEveryNodeAndTheBackupsOfThePrimary) {
  NodeStatus primary = member(1);
  primary.backups.emplace_back().url = "s3://bucket";
  add_database(primary, "a.db");
  const ClusterStatus status = overview(member(2), {answer(primary), answer(member(3))});
  EXPECT_EQ(status.database_bytes, 4096u);
  EXPECT_THAT(
      host::cluster_table(status),
      StartsWith(
          "Data: 1 database(s) of 4.0 KiB, and 0 file(s)\n\n"
          "NODE          ROLE     STATE  LAG   APPLICATION  DISK FREE  VERSION  URL\n"
          "node1         primary  ready  -     -            -          " SLUICE_VERSION "    http://node1\n"
          "node2 (this)  replica  ready  3 ms  -            -          " SLUICE_VERSION "    http://node2\n"
          "node3         replica  ready  3 ms  -            -          " SLUICE_VERSION "    http://node3\n\n"
          "BACKUP       STATE  LAG   RESTORABLE FROM  VERIFIED\ns3://bucket  ok"));
}

TEST(Overview, ErrorsOfAnyNodeComeBeforeWarnings) {
  NodeStatus own = member(1);
  own.certificate_expires_ms = kNow_ms + 1000;
  NodeStatus other = member(2);
  add_database(other, "a.db").fault = "fsync failed";
  add_database(other, "b.db").scrub = ScrubStatus{5000, 512, 2, 3};
  const ClusterStatus status = overview(own, {answer(other), silence(3)});
  EXPECT_THAT(
      messages(status.problems),
      ElementsAre("node2: a.db is STOPPED: fsync failed", "node2: b.db: the last check found 2 damaged pages",
                  "node3: the node is unreachable: refused", StartsWith("node1: the node's certificate")));
  EXPECT_THAT(status.problems[2].remedy, HasSubstr("sluice cluster forget 0000000000000003"));
}

TEST(Overview, MissingPrimaryIsTheFirstProblem) {
  NodeStatus own = member(2);
  own.subscriber->connected = false;
  const ClusterStatus status = overview(own, {silence(1), silence(3)});
  EXPECT_THAT(status.problems.front().message, HasSubstr("no primary"));
  EXPECT_EQ(status.nodes.size(), 3u);
}

TEST(Overview, MemberThatRejectsTheTokenIsAProblem) {
  const ClusterStatus status =
      overview(member(1), {answer(member(2)), {url_of(3), make_error(Errc::protocol, "wrong token")}});
  EXPECT_THAT(messages(status.problems), ElementsAre("node3: the node gives no report: wrong token"));
}

TEST(Overview, EdgeReplicaDoesNotHideAMissingQuorum) {
  NodeStatus primary = member(1);
  add_database(primary, "a.db").members_needed = 2;
  primary.replicas.emplace_back().node_id = NodeId(9);
  EXPECT_THAT(messages(find_problems(primary, kNow_ms)), ElementsAre(HasSubstr("commits fail")));
  primary.replicas[0].node_id = NodeId(2);
  EXPECT_THAT(messages(find_problems(primary, kNow_ms)), ElementsAre(HasSubstr("has a new address")));
  primary.replicas[0].url = url_of(2);
  EXPECT_THAT(find_problems(primary, kNow_ms), IsEmpty());
}

TEST(Overview, ReelectionIsNoChangeOfPrimary) {
  StatusHistory history;
  history.note_primary(member(2, 1, 1), 100);
  history.note_primary(member(2, 1, 2), 200);
  EXPECT_THAT(history.primary_changes(), IsEmpty());
}

TEST(Overview, EdgeReplicaThatMayNotReadReportsHasNoProblem) {
  NodeStatus edge = member(2);
  edge.election.reset();
  const ClusterStatus status = overview(edge, {{url_of(1), make_error(Errc::unsupported, "forbidden")}});
  EXPECT_THAT(status.problems, IsEmpty());
  ASSERT_EQ(status.nodes.size(), 2u);
  EXPECT_EQ(status.nodes[1].state, NodeState::connected);
  EXPECT_TRUE(status.nodes[1].is_primary);
}

TEST(Overview, SizeDoesNotGrowWithTheDatabases) {
  NodeStatus status = member(1);
  for (int i = 0; i < 5000; ++i) add_database(status, std::to_string(i)).waiting = i < 4000 ? "" : "no space";
  const ClusterStatus view = local_view(status, {}, kNow_ms);
  EXPECT_EQ(view.database_count, 5000u);
  EXPECT_EQ(view.databases.front().condition, "disk full");
  EXPECT_EQ(view.problems.back().message, "995 more databases wait for space");
  EXPECT_LT(cluster_json(view).size(), 20'000u);
}

TEST(Overview, LossOfAFailoverIsUnknownUntilTheFormerPrimaryRejoins) {
  StatusHistory history;
  history.note_primary(member(2, 1, 1), 100);
  history.note_primary(member(2, 2, 2), 200);
  const auto lost = [&](const PeerView& former) {
    const ClusterStatus status = overview(member(2, 2, 2), {former}, history);
    EXPECT_EQ(status.primary_changes.size(), 1u);
    EXPECT_EQ(status.primary_changes.at(0).from, "node1");
    return status.primary_changes.at(0).lost_change_sets;
  };
  EXPECT_EQ(lost(silence(1)), std::nullopt);
  NodeStatus former = member(1, 2, 2);
  former.epochs.adopted = Epoch(1);
  EXPECT_EQ(lost(answer(former)), std::nullopt);
  former.epochs.adopted = Epoch(2);
  EXPECT_EQ(lost(answer(former)), 0u);
  former.diverged.resize(2);
  former.diverged[0].epoch = Epoch(1);
  former.diverged[0].change_sets = 7;
  former.diverged[1].change_sets = 100;  // of an earlier epoch
  EXPECT_EQ(lost(answer(former)), 7u);
}

TEST(Overview, DisconnectedReplicaIsAWarningForAnHour) {
  NodeStatus primary = member(1);
  primary.election.reset();
  StatusHistory history;
  history.note_replicas(primary, {{NodeId(2), "edge", "", 20'000}});
  history.sample_lag(primary);
  EXPECT_THAT(messages(overview(primary, {}, history).problems),
              ElementsAre("edge: the replica is 20 s behind"));
  history.note_replicas(primary, {});
  for (std::int64_t ms = 0; ms < 3'600'000; ms += kLagInterval_ms) {
    ASSERT_THAT(messages(overview(primary, {}, history).problems),
                ElementsAre("edge: the replica has disconnected"));
    history.sample_lag(primary);
  }
  EXPECT_THAT(messages(overview(primary, {}, history).problems),
              ElementsAre(HasSubstr("only this node has the data")));
}

TEST(Overview, ReplicaWithANewDiskReplacesItsOldEntry) {
  StatusHistory history;
  history.note_replicas(member(1), {{NodeId(2), "edge", "", 0}});
  history.note_replicas(member(1), {{NodeId(9), "edge", "", 0}});
  ASSERT_EQ(history.replicas().size(), 1u);
  EXPECT_EQ(history.replicas()[0].state, NodeState::connected);
}

TEST(Overview, EdgeReplicaCannotReplaceTheEntryOfAnotherCredential) {
  for (const std::string holder : {"", "another edge"}) {
    StatusHistory history;
    history.note_replicas(member(1), {{NodeId(2), "dead", "http://dead", 0, holder}});
    history.note_replicas(member(1), {{NodeId(9), "dead", "http://dead", 0, "edge"}});
    ASSERT_EQ(history.replicas().size(), 2u);
    EXPECT_EQ(history.replicas()[0].state, NodeState::disconnected);
    EXPECT_EQ(history.replicas()[1].url, "");
  }
}

TEST(Overview, PeerCannotListEndlessNodes) {
  std::string nodes = "{}";
  EXPECT_TRUE(parse_cluster_status("{\"nodes\":[" + nodes + "]}").has_value());
  while (nodes.size() < 100'000) nodes += ",{}";
  EXPECT_TRUE(parse_cluster_status("{\"nodes\":[" + nodes + "]}").has_error());
}

TEST(Overview, NamesCannotBreakTheJsonOrTheTerminal) {
  NodeStatus status = member(1);
  status.hostname = "a\x1b[2J";
  add_database(status, "caf\xe9\nERROR").fault = "broken";
  const auto parsed = parse_cluster_status(cluster_json(overview(status, {})));
  ASSERT_TRUE(parsed) << parsed.error().message;
  EXPECT_THAT(problem_lines(parsed->problems),
              StartsWith("ERROR    a\\x1b[2J: caf\xef\xbf\xbd\\x0aERROR is STOPPED"));
}

TEST(Overview, ParsingToleratesOtherVersions) {
  const auto parsed =
      parse_cluster_status(R"({"nodes":[{"name":"a","state":"resting","colour":1}],"new":{}})");
  ASSERT_TRUE(parsed);
  EXPECT_EQ(parsed->nodes[0].state, NodeState::unknown);
  for (const char* text : {"", "[]", "{}", R"({"nodes":[1]})"})
    EXPECT_FALSE(parse_cluster_status(text)) << text;
}

}  // namespace
}  // namespace sluice::server
