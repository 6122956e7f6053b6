#include "server/start_plan.h"

#include <gtest/gtest.h>

#include <ranges>

namespace sluice::server {
namespace {

using storage::Role;
using NodeSetup = server::Setup;  // GoogleTest has a member of that name

TEST(StartPlan, EveryCombinationKeepsTheRules) {
  constexpr std::array kSetups{NodeSetup::static_primary, NodeSetup::static_replica, NodeSetup::follower,
                               NodeSetup::member,         NodeSetup::ephemeral,      NodeSetup::volume};
  constexpr std::array kKinds{StartKind::cold, StartKind::hot_restart};
  constexpr std::array kMandates{Mandate::as_configured, Mandate::inherited_lease, Mandate::superseded};
  int legal = 0;
  for (const auto [setup, kind, mandate] : std::views::cartesian_product(kSetups, kKinds, kMandates)) {
    SCOPED_TRACE(testing::Message() << int(setup) << " " << int(kind) << " " << int(mandate));
    const Result<StartPlan> plan = plan_start(setup, kind, mandate);
    if (plan.has_error()) continue;
    ++legal;
    const bool may_write = mandate == Mandate::inherited_lease ||
                           (setup == NodeSetup::static_primary && mandate != Mandate::superseded);
    EXPECT_EQ(plan->term != StartPlan::Term::none, may_write);
    EXPECT_TRUE(plan->role != Role::primary || may_write);
    // I25: only a node that has asked its backup fills its disk from there.
    EXPECT_EQ(plan->restores_empty_disk, may_write && asks_backup(setup, kind));
    EXPECT_EQ(plan->upstream == StartPlan::Upstream::backup, setup == NodeSetup::follower);
    EXPECT_EQ(plan->upstream == StartPlan::Upstream::configured_primary, setup == NodeSetup::static_replica);
    // Clients stay connected during a hot restart, so only the election may change the role.
    EXPECT_TRUE(kind == StartKind::cold || plan->resumes_election == !plan->role);
  }
  EXPECT_EQ(legal, 18);
}

TEST(StartPlan, OnlyAVolumeResumesItsLeaseAtAColdStart) {
  EXPECT_TRUE(plan_start(NodeSetup::member, StartKind::cold, Mandate::inherited_lease).has_error());
  EXPECT_TRUE(plan_start(NodeSetup::ephemeral, StartKind::cold, Mandate::inherited_lease).has_error());
  const Result<StartPlan> plan = plan_start(NodeSetup::volume, StartKind::cold, Mandate::inherited_lease);
  ASSERT_TRUE(plan.has_value());
  EXPECT_EQ(plan->role, Role::primary);
}

}  // namespace
}  // namespace sluice::server
