// Members by configuration.
#pragma once

#include <string>
#include <vector>

namespace sluice::cluster {

/// `urls` (http://host:port), each host name that has several addresses replaced by these: a name of DNS can
/// stand for all members. One that cannot be resolved now stays as it is. Asks the resolver: may take
/// seconds.
std::vector<std::string> resolve_members(const std::vector<std::string>& urls);

}  // namespace sluice::cluster
