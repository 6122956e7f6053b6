// The words of the status, for the command line, the page and the alerts. The functions are pure, and their
// results are safe for a terminal.
#pragma once

#include <span>

#include "api/cluster_status.h"

namespace sluice {

/// Such as "3 s" or "5 hours". It rounds up, so that it never promises too much.
std::string rough_duration(std::int64_t time_ms);

/// One line that answers "what would I lose if this machine died now?". It begins with "Protected" only if a
/// backup has the data and no problem casts doubt on that. Of several instances, it describes the worst.
std::string describe_protection(std::span<const ClusterStatus> instances);

/// The problems of all `instances`, errors first. With several instances, Problem::node names the instance.
std::vector<Problem> all_problems(std::span<const ClusterStatus> instances);

/// Each problem with its remedy, or "No problems.".
std::string problem_lines(const std::vector<Problem>& problems);

}  // namespace sluice
