// The rules that must hold in every situation of a volume.
#include <gtest/gtest.h>

#include "volumes/life_cycle.h"

namespace sluice::volumes {
namespace {

std::vector<Situation> all_situations() {
  std::vector<Situation> all;
  for (int node = 0; node <= static_cast<int>(NodeState::stopping); ++node)
    for (const Demand demand : {Demand::container, Demand::recent, Demand::none, Demand::removal})
      for (int flags = 0; flags < 8; ++flags)
        all.push_back(
            {static_cast<NodeState>(node), demand, (flags & 1) != 0, (flags & 2) != 0, (flags & 4) != 0});
  return all;
}

TEST(VolumeLifeCycle, NeverEndsANodeThatAContainerCanUse) {
  for (const Situation& s : all_situations()) {
    if (s.demand != Demand::container || s.node == NodeState::fenced || s.node == NodeState::stopping)
      continue;
    EXPECT_EQ(next_action(s), s.node == NodeState::absent ? Action::start : Action::wait);
  }
}

TEST(VolumeLifeCycle, GivesUpAnUploadOnlyForARemovalOrAnotherBucketOrAnotherMachine) {
  for (const Situation& s : all_situations()) {
    if (!s.owes_upload || s.has_other_bucket || s.demand == Demand::removal) continue;
    const bool is_elsewhere = s.node == NodeState::fenced || s.node == NodeState::held_elsewhere;
    EXPECT_TRUE(next_action(s) != Action::stop || is_elsewhere);
    EXPECT_EQ(next_action(s) == Action::start, s.node == NodeState::absent);
  }
}

TEST(VolumeLifeCycle, AlwaysStopsAFencedNodeAndStartsNoneForARemoval) {
  for (const Situation& s : all_situations()) {
    EXPECT_TRUE(s.node != NodeState::fenced || next_action(s) == Action::stop);
    EXPECT_TRUE(s.demand != Demand::removal || next_action(s) != Action::start);
  }
}

TEST(VolumeLifeCycle, ANodeIsReadyOnlyWithAllItsDatabases) {
  const std::string leading = R"({"process": 7, "role": "primary", "election": {"state": "leading"})";
  EXPECT_EQ(parse_node_report(leading + "}").state, NodeState::ready);
  EXPECT_EQ(parse_node_report(leading + R"(, "pending_databases": 2})").state, NodeState::waiting);
  EXPECT_EQ(parse_node_report(leading + R"(, "overlap": "another server"})").state, NodeState::fenced);
  EXPECT_EQ(parse_node_report("").state, NodeState::silent);
}

}  // namespace
}  // namespace sluice::volumes
