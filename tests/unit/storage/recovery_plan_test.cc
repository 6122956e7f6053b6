#include "storage/recovery/recovery_plan.h"

#include <gtest/gtest.h>

namespace sluice::storage::test {
namespace {

TEST(RecoveryPlan, ChoosesRoleAndSteps) {
  using enum RecoveryStep;
  using enum RecoveryTrigger;
  using enum Role;
  constexpr auto none = std::nullopt;
  const struct {
    RecoveryTrigger trigger;
    std::optional<Role> last_role;
    std::optional<Role> role;
    std::optional<RecoveryPlan> plan;
  } table[] = {
      {cold_start, none, primary, {{primary, false, {drop_retained_wal_markers, record_role}}}},
      {cold_start, none, replica, {{replica, false, {drop_retained_wal_markers, replay_logs_if_space}}}},
      {cold_start, none, none, {{replica, false, {drop_retained_wal_markers, replay_logs_if_space}}}},
      {cold_start, primary, primary, {{primary, false, {drop_retained_wal_markers, record_role}}}},
      {cold_start,
       primary,
       replica,
       {{replica, false, {drop_retained_wal_markers, convert_former_primary, replay_logs_if_space}}}},
      {cold_start,
       primary,
       none,
       {{replica, false, {drop_retained_wal_markers, convert_former_primary, replay_logs_if_space}}}},
      {cold_start,
       replica,
       primary,
       {{primary,
         false,
         {save_unlogged_commits, checkpoint_retained_wals, roll_back_journals, replay_logs, remove_life_file,
          checkpoint_replica_wals, sync_directories, record_role}}}},
      {cold_start,
       replica,
       replica,
       {{replica,
         false,
         {save_unlogged_commits, checkpoint_retained_wals, roll_back_journals, replay_logs_if_space}}}},
      {cold_start,
       replica,
       none,
       {{replica,
         false,
         {save_unlogged_commits, checkpoint_retained_wals, roll_back_journals, replay_logs_if_space}}}},
      {hot_restart, none, primary, none},
      {hot_restart, none, replica, none},
      {hot_restart, none, none, none},
      {hot_restart, primary, primary, {{primary, true, {}}}},
      {hot_restart, primary, replica, none},
      {hot_restart, primary, none, {{primary, true, {}}}},
      {hot_restart, replica, primary, none},
      {hot_restart, replica, replica, {{replica, true, {}}}},
      {hot_restart, replica, none, {{replica, true, {}}}},
      {role_change,
       replica,
       primary,
       {{primary, true, {sync_directories, record_role, drop_retained_wal_markers}}}},
      {role_change,
       primary,
       replica,
       {{replica, true, {sync_directories, remove_life_file, require_free_space, record_role}}}},
  };
  for (const auto& row : table) {
    for (const bool rebooted : {false, true}) {
      SCOPED_TRACE(testing::Message() << "row " << &row - table << ", rebooted " << rebooted);
      const auto plan = plan_recovery({row.trigger, row.last_role, row.role, rebooted});
      ASSERT_EQ(plan.has_value(), row.plan.has_value());
      if (!row.plan) continue;
      auto steps = row.plan->steps;
      if (rebooted) std::erase(steps, roll_back_journals);
      EXPECT_EQ(plan->role, row.plan->role);
      EXPECT_EQ(plan->clients_connected, row.plan->clients_connected);
      EXPECT_EQ(plan->steps, steps);
    }
  }
}

}  // namespace
}  // namespace sluice::storage::test
