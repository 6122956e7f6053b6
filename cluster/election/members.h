#pragma once

#include <string>
#include <vector>

#include "cluster/election/node_role.h"
#include "cluster/election/tasks.h"

namespace sluice::cluster {

/// Expands each URL (http://host:port) whose host has several addresses into one URL per address, so that one
/// DNS name can list all members. If the list contains `own_url`, each URL names one node, and none is
/// expanded. May block on DNS for seconds.
std::vector<std::string> resolve_members(const std::vector<std::string>& urls, const std::string& own_url);

/// Calls `ask` for all `members` at the same time, each on its own thread, and waits for the calls.
void ask_all(Tasks& tasks, const std::vector<Member>& members, FunctionRef<void(const Member&)> ask);

}  // namespace sluice::cluster
