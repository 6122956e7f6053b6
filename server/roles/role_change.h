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

/// Ends the current epoch at the logged positions and makes this node the primary of `epoch`. Call it before
/// the primary captures anything. Does nothing if this node has begun that epoch already.
Result<void> begin_epoch(storage::Store& store, Epoch epoch, storage::EpochStart start);

/// True if the file system has enough free space for a role change.
bool has_space(const std::string& directory);

}  // namespace sluice::server
