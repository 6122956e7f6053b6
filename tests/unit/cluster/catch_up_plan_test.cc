#include "cluster/election/catch_up_plan.h"

#include <gtest/gtest.h>

namespace sluice::cluster {
namespace {

Member member(std::uint64_t id, bool in_sync = false) {
  return {NodeId(id), "node" + std::to_string(id), "http://" + std::to_string(id), in_sync};
}

Answer answer(std::uint64_t id, std::uint64_t adopted, std::map<std::string, Holding> databases) {
  return {member(id), {NodeId(id), Epoch(adopted), std::move(databases)}};
}

Holding at(std::uint64_t txid, std::uint64_t epoch) {
  return {{Txid(txid), Checksum(txid * 100 + epoch)}, Epoch(epoch)};
}

Record record_of(std::vector<Member> members) {
  return {"c", Epoch(1), NodeId(0), std::move(members)};
}

/// Node 1 was the static primary of epoch 1, and ended it at TXID 5 of "a" when it restarted.
storage::Lineage static_lineage(std::vector<std::pair<std::uint64_t, std::uint64_t>> epochs_and_primaries) {
  storage::Lineage lineage{7};
  epochs_and_primaries.insert(epochs_and_primaries.begin(), {1, 1});
  for (const auto& [number, primary] : epochs_and_primaries)
    lineage.begin({Epoch(number), static_cast<std::uint32_t>(primary), NodeId(primary),
                   storage::EpochStart::static_lease},
                  {{storage::log_key("a"), Txid(5)}});
  return lineage;
}

Answer static_answer(std::uint64_t id, const storage::Lineage& lineage, std::uint64_t txid) {
  Answer result =
      answer(id, lineage.number().value(), {{"a", at(txid, txid > 5 ? lineage.number().value() : 1)}});
  result.promise.lineage = lineage;
  return result;
}

TEST(CatchUpPlan, OnePositionFromTwoEpochsIsNotOneCopy) {
  const Holding first = at(5, 1);
  const Holding second{first.pos, Epoch(2)};
  const CatchUpPlan plan = plan_catch_up(
      record_of({member(1), member(2), member(3)}), {2},
      {answer(1, 1, {{"a", first}}), answer(2, 2, {{"a", second}}), answer(3, 1, {{"a", first}})}, {});
  EXPECT_EQ(plan.lacking.at(0).databases.at("a").epoch, Epoch(2));
  EXPECT_EQ(plan.complete, (std::set{NodeId(1), NodeId(2)}));
}

TEST(CatchUpPlan, FirstElectionWaitsForTheStaticPrimary) {
  const storage::Lineage lineage = static_lineage({});
  for (const unsigned copies : {1u, 2u}) {
    std::vector<Answer> answers{static_answer(2, lineage, 3), static_answer(3, lineage, 4)};
    EXPECT_FALSE(plan_catch_up({}, {copies}, answers, {}).enough);
    answers.push_back(static_answer(1, static_lineage({{2, 1}}), 6));
    answers[2].promise.lease = LeaseKind::static_primary;
    EXPECT_FALSE(plan_catch_up({}, {copies}, answers, {}).enough);
    answers[2].promise.lease = LeaseKind::elected;
    const CatchUpPlan plan = plan_catch_up({}, {copies}, answers, {});
    EXPECT_TRUE(plan.enough) << plan.waits_for;
    EXPECT_EQ(plan.lacking.at(0).member.id, NodeId(1));
    EXPECT_EQ(plan.lineage, answers[2].promise.lineage);
  }
}

TEST(CatchUpPlan, FirstElectionOfAStaticClusterWaitsForEveryListedNode) {
  const std::vector<Answer> answers{static_answer(1, static_lineage({}), 3),
                                    static_answer(3, static_lineage({}), 3)};
  EXPECT_TRUE(plan_catch_up({}, {2}, answers, {}).enough);
  EXPECT_FALSE(plan_catch_up({}, {2}, answers, {member(2)}).enough);
}

TEST(CatchUpPlan, StaticReplicaSuppliesDataButDoesNotCount) {
  // The primary's disk is old, and its higher epochs have no commits.
  std::vector<Answer> answers{static_answer(1, static_lineage({{2, 1}, {3, 1}}), 5),
                              static_answer(2, static_lineage({}), 9)};
  answers[1].promise.lease = LeaseKind::static_replica;
  const CatchUpPlan plan = plan_catch_up({}, {1}, answers, {});
  EXPECT_TRUE(plan.enough) << plan.waits_for;
  EXPECT_EQ(plan.lacking.at(0).databases.at("a").pos.txid, Txid(9));
  EXPECT_EQ(plan.complete, std::set<NodeId>{NodeId(1)});
  EXPECT_FALSE(plan_catch_up({}, {2}, answers, {}).enough);
}

TEST(CatchUpPlan, DivergedStaticCopiesNeedTheOperator) {
  const CatchUpPlan plan = plan_catch_up(
      {}, {1}, {static_answer(2, static_lineage({{2, 2}}), 6), static_answer(1, static_lineage({{4, 1}}), 8)},
      {});
  EXPECT_FALSE(plan.enough);
  EXPECT_TRUE(plan.lacking.empty()) << "a forced candidate keeps its own copy";
}

TEST(CatchUpPlan, ElectedEpochOutranksAHigherStaticOne) {
  storage::Lineage elected = static_lineage({});
  elected.begin({Epoch(2), 0, NodeId(2)}, {{storage::log_key("a"), Txid(5)}});
  Record record = record_of({member(2, true)});
  record.members[0].adopted = Epoch(2);
  const CatchUpPlan plan = plan_catch_up(
      record, {1, 1}, {static_answer(2, elected, 6), static_answer(1, static_lineage({{4, 1}}), 8)}, {});
  EXPECT_TRUE(plan.enough) << plan.waits_for;
  EXPECT_TRUE(plan.lacking.empty());
  EXPECT_EQ(plan.lineage, elected);
}

TEST(CatchUpPlan, NodeOfAnotherClusterCountsAsSilent) {
  std::vector<Answer> answers{static_answer(1, static_lineage({}), 3),
                              static_answer(2, static_lineage({{2, 2}}), 9)};
  answers[1].promise.lineage.cluster = 8;
  const CatchUpPlan plan = plan_catch_up({}, {1}, answers, {});
  EXPECT_FALSE(plan.enough);
  EXPECT_TRUE(plan.lacking.empty());
}

TEST(CatchUpPlan, AnyTwoQuorumsIntersect) {
  for (unsigned members = 1; members <= 7; ++members) {
    for (unsigned copies = 0; copies <= members; ++copies) {
      const QuorumRules rules{.copies = std::max(copies, 1U), .majority = copies == 0};
      const std::size_t w = copies == 0 ? members / 2 + 1 : copies;
      const std::size_t r = rules.answers_needed(members);
      EXPECT_GT(r + w, members);
      EXPECT_TRUE(2 * r > members || (rules.majority && w == members)) << "unless each has every commit";
      EXPECT_LE(r, members);
    }
  }
}

TEST(CatchUpPlan, UnfinishedHandoffBlocksAQuorumOnlyIfItMayLackAsynchronousCommits) {
  Record record = record_of({member(1, false), member(2, false), member(3, true)});
  const std::vector<Answer> answers{answer(1, 5, {}), answer(2, 5, {})};
  const auto may_lead = [&](bool has_async) {
    return plan_catch_up(record, {2, has_async}, answers, {member(3)}).enough;
  };
  EXPECT_TRUE(may_lead(true)) << "the primary has failed";
  record.preferred = record.members[0].id;
  EXPECT_TRUE(may_lead(false));
  EXPECT_FALSE(may_lead(true));
  record.members[1].in_sync = true;
  EXPECT_TRUE(may_lead(true));
}

TEST(CatchUpPlan, RestoredDiskCountsOnlyIfAllMembersAnswer) {
  Record record = record_of({member(1, true), member(2), member(3)});
  record.members[0].adopted = Epoch(5);
  for (const unsigned copies : {1u, 2u}) {
    const QuorumRules rules{copies};
    std::vector<Answer> answers{answer(1, 5, {}), answer(2, 4, {})};
    EXPECT_TRUE(plan_catch_up(record, rules, answers, {member(3)}).enough);
    answers[0].promise.adopted = Epoch(4);
    EXPECT_FALSE(plan_catch_up(record, rules, answers, {member(3)}).enough);
    answers.push_back(answer(3, 5, {}));
    EXPECT_TRUE(plan_catch_up(record, rules, answers, {}).enough);
  }
}

TEST(CatchUpPlan, CounterShowsARestoredDiskWithinOneEpoch) {
  Record record = record_of({member(1, true), member(2), member(3)});
  record.members[0].adopted = Epoch(5);
  record.members[0].counter = 8;
  const struct {
    std::uint64_t adopted;
    std::uint64_t counter;
    bool counts;
  } cases[] = {{5, 8, true}, {5, 9, true}, {6, 0, true}, {5, 7, false}, {4, 9, false}};
  for (const auto& one : cases) {
    std::vector<Answer> answers{answer(1, one.adopted, {}), answer(2, 4, {})};
    answers[0].promise.counter = one.counter;
    for (const unsigned copies : {1u, 2u})
      EXPECT_EQ(plan_catch_up(record, {copies}, answers, {member(3)}).enough, one.counts)
          << one.adopted << "/" << one.counter;
  }
}

TEST(CatchUpPlan, MemberWithoutADeletedDatabaseIsComplete) {
  const Holding deleted{{Txid(9)}, Epoch(4)};
  const auto result =
      plan_catch_up(record_of({}), {2},
                    {answer(1, 4, {{"a", deleted}}), answer(2, 5, {}), answer(3, 4, {{"a", at(8, 4)}})}, {});
  EXPECT_TRUE(result.lacking.empty());
  EXPECT_EQ(result.complete, (std::set<NodeId>{NodeId(1), NodeId(2)}));
}

TEST(CatchUpPlan, FetchesTheNewestManifest) {
  std::vector<Answer> answers{answer(1, 4, {}), answer(2, 5, {}), answer(3, 5, {})};
  answers[0].promise.manifest = {Epoch(4), 90};
  answers[1].promise.manifest = {Epoch(5), 8};
  answers[2].promise.manifest = {Epoch(5), 7};
  const auto result = plan_catch_up(record_of({}), {2}, answers, {});
  ASSERT_EQ(result.lacking.size(), 1u);
  EXPECT_EQ(result.lacking[0].member.id, NodeId(2));
}

TEST(CatchUpPlan, FetchesFromEveryMemberIfOneHasLostAFile) {
  std::vector<Answer> answers{answer(1, 5, {}), answer(2, 5, {}), answer(3, 5, {}), answer(4, 5, {})};
  for (Answer& one : answers) one.promise.manifest = {Epoch(5), 8};
  answers[3].promise.manifest.sequence = 7;
  EXPECT_TRUE(plan_catch_up(record_of({}), {2}, answers, {}).lacking.empty());
  answers[1].promise.has_file_problems = true;
  std::vector<NodeId> sources;
  for (const Lacking& lacking : plan_catch_up(record_of({}), {2}, answers, {}).lacking)
    sources.push_back(lacking.member.id);
  EXPECT_EQ(sources, (std::vector{NodeId(4), NodeId(3), NodeId(2)}));
}

TEST(CatchUpPlan, NodeAtANewUrlCountsOnlyIfAllMembersAnswer) {
  const Record record = record_of({member(1, true), member(2), member(3)});
  for (const unsigned copies : {1U, 2U}) {
    const QuorumRules rules{copies};
    std::vector<Answer> answers{answer(1, 1, {}), answer(2, 1, {})};
    EXPECT_TRUE(plan_catch_up(record, rules, answers, {}).enough);
    answers[0].promise.url = "http://clone";
    EXPECT_FALSE(plan_catch_up(record, rules, answers, {}).enough);
    answers.push_back(answer(3, 1, {}));
    EXPECT_TRUE(plan_catch_up(record, rules, answers, {}).enough);
  }
}

TEST(CatchUpPlan, PrefersNewestEpochThenHighestTxid) {
  const auto result = plan_catch_up(
      record_of({member(1, true), member(2, true), member(3, true)}), {2},
      {answer(1, 4, {{"a", at(9, 4)}, {"b", at(3, 2)}, {"c", at(1, 1)}}),  // old, and further in a
       answer(2, 5, {{"a", at(7, 5)}, {"b", at(3, 2)}}), answer(3, 5, {{"a", at(8, 5)}, {"b", at(2, 2)}})},
      {});
  EXPECT_TRUE(result.enough);
  ASSERT_EQ(result.lacking.size(), 2u);
  EXPECT_EQ(result.lacking[0].member.id, NodeId(2));
  EXPECT_EQ(result.lacking[0].databases.at("c").pos.txid, Txid(0)) << "the cluster has it no more";
  EXPECT_EQ(result.lacking[1].member.id, NodeId(3));
  EXPECT_EQ(result.lacking[1].databases.at("a").pos, at(8, 5).pos);
  EXPECT_EQ(result.complete, std::set<NodeId>{NodeId(1)});
}

TEST(CatchUpPlan, IncludesCommitsOfUnadoptedEpoch) {
  const auto result = plan_catch_up(record_of({member(1, true), member(2, true)}), {1},
                                    {answer(1, 2, {{"a", at(3, 1)}}), answer(2, 1, {{"a", at(4, 2)}})}, {});
  ASSERT_EQ(result.lacking.size(), 1u);
  EXPECT_EQ(result.lacking[0].databases.at("a").pos.txid, Txid(4));
}

TEST(CatchUpPlan, NodeWithNewDiskDoesNotCountAsFormerMember) {
  const Record record = record_of({member(1, true), member(2, true), member(3, true)});
  EXPECT_TRUE(plan_catch_up(record, {2}, {answer(1, 1, {}), answer(2, 1, {})}, {}).enough);
  const auto result =
      plan_catch_up(record, {2}, {answer(1, 1, {}), {member(2), {NodeId(99), Epoch(0), {}}}}, {member(3)});
  EXPECT_FALSE(result.enough);
  EXPECT_EQ(result.waits_for,
            "2 of 3 members have to answer, 1 did; missing: node2 (its disk was replaced), node3");
}

TEST(CatchUpPlan, AsyncModeRequiresAnswerFromInSyncMember) {
  const Record record = record_of({member(1, true), member(2, false), member(3, true)});
  EXPECT_TRUE(plan_catch_up(record, {1}, {answer(2, 1, {}), answer(3, 1, {})}, {member(1)}).enough);
  const auto alone = plan_catch_up(record, {1}, {answer(2, 1, {})}, {member(1), member(3)});
  EXPECT_FALSE(alone.enough);
  EXPECT_NE(alone.waits_for.find("node1, node3"), std::string::npos) << alone.waits_for;
  EXPECT_TRUE(plan_catch_up(record_of({member(2, false)}), {1}, {answer(2, 1, {})}, {}).enough)
      << "no other member can be ahead";
}

TEST(CatchUpPlan, EmptyRecordRequiresAllConfiguredMembers) {
  for (const QuorumRules rules : {QuorumRules{}, QuorumRules{.majority = true}}) {
    EXPECT_TRUE(plan_catch_up({}, rules, {answer(1, 0, {})}, {}).enough);
    EXPECT_FALSE(plan_catch_up({}, rules, {answer(1, 0, {}), answer(2, 0, {})}, {member(3)}).enough);
  }
}

}  // namespace
}  // namespace sluice::cluster
