// Output of --trace: messages of the nodes and the simulator, with the simulated time and the machine name.
#pragma once

#include <string>
#include <string_view>

namespace sluice::sim {

/// `hidden` is a path prefix that varies between runs and is omitted from the output.
void start_tracing(std::string hidden);
void say(std::string_view what);

}  // namespace sluice::sim
