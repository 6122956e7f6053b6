#pragma once

#include <string>
#include <vector>

namespace sluice::cluster {

/// Expands each URL (http://host:port) whose host has several addresses into one URL per address, so that one
/// DNS name can list all members. Other URLs are returned unchanged. May block on DNS for seconds.
std::vector<std::string> resolve_members(const std::vector<std::string>& urls);

}  // namespace sluice::cluster
