// Prepares the data directory for a role by running the steps that storage::plan_recovery() chooses.
#pragma once

#include <map>
#include <string>

#include "storage/recovery/recovery_plan.h"

namespace sluice::server {

/// Returns the plan that it has run. On success the role is recorded. `role` is nullopt if an election will
/// decide; `refused` is OrphanFence::refused().
Result<storage::RecoveryPlan> prepare_role(storage::Store& store, storage::RecoveryTrigger trigger,
                                           std::optional<storage::Role> role,
                                           const std::map<std::string, Error>& refused = {});

/// Begins a timeline at the logged positions, before the primary captures anything. After a failure, which is
/// logged, the old timeline continues. `is_copy`: the data directory was copied or restored before this
/// start.
void begin_timeline(storage::Store& store, bool is_copy);

/// True if the file system has enough free space for a role change.
bool has_space(const std::string& directory);

}  // namespace sluice::server
