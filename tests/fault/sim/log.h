// What happens, for --trace: the nodes' messages and the simulation's own, with the true time and whose they
// are.
#pragma once

#include <string>
#include <string_view>

namespace sluice::sim {

/// `hidden`: how paths begin, which is not the same each time.
void start_tracing(std::string hidden);
void say(std::string_view what);

}  // namespace sluice::sim
