// Counts the exceptions that the checks make. tests/lint/quoted_limits checks that each quotes
// docs/limits.md or docs/reference/rare-cases.md.
#pragma once

namespace sluice::sim {

/// Call where a check accepts a result, or the workload avoids a call, only because of a documented limit.
/// `quote` must be a string literal.
void meet_limit(const char* quote);
/// Prints how often each limit was met by this process and its children.
void print_met_limits();

}  // namespace sluice::sim
