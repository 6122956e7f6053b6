#include "storage/recovery/recovery_plan.h"

namespace sluice::storage {

Result<RecoveryPlan> plan_recovery(const RecoveryFacts& facts) {
  using enum RecoveryStep;
  if (facts.trigger == RecoveryTrigger::hot_restart) {
    if (facts.last_role && (!facts.role || facts.role == facts.last_role))
      return RecoveryPlan{*facts.last_role, true, {}};
    return make_error(Errc::invalid_argument,
                      "the node cannot change its role during a hot restart; stop it first");
  }
  const Role role = facts.role.value_or(Role::replica);  // a replica until it is elected
  if (facts.trigger == RecoveryTrigger::role_change) {
    if (role == Role::primary)
      return RecoveryPlan{role, true, {sync_directories, record_role, drop_retained_wal_markers}};
    return RecoveryPlan{role, true, {sync_directories, remove_life_file, require_free_space, record_role}};
  }

  RecoveryPlan plan{role, false, {}};
  const auto add = [&plan](auto... steps) { (plan.steps.push_back(steps), ...); };
  if (facts.last_role == Role::replica) {
    add(save_unlogged_commits, checkpoint_retained_wals);
    // After a power loss neither a journal nor its database can be trusted. The replay quarantines both.
    if (!facts.machine_restarted) add(roll_back_journals);
  } else {
    add(drop_retained_wal_markers);
  }
  if (role == Role::replica) {
    if (facts.last_role == Role::primary) add(convert_former_primary);
    add(replay_logs_if_space);
  } else {
    if (facts.last_role == Role::replica)
      add(replay_logs, remove_life_file, checkpoint_replica_wals, sync_directories);
    add(record_role);
  }
  return plan;
}

}  // namespace sluice::storage
