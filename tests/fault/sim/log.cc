#include "tests/fault/sim/log.h"

#include <fmt/format.h>

#include <cstdio>
#include <string>
#include <utility>

#include "base/log.h"
#include "tests/fault/sim/scheduler.h"

namespace sluice {
namespace sim {
namespace {

bool tracing = false;
std::string hidden;

}  // namespace

void start_tracing(std::string to_hide) {
  tracing = true;
  hidden = std::move(to_hide);
}

void say(std::string_view what) {
  if (!tracing || !Scheduler::active()) return;
  const Scheduler& scheduler = Scheduler::instance();
  const double now = std::chrono::duration<double>(scheduler.now()).count();
  std::string line = fmt::format("{:10.4f} {:<9} {}\n", now, scheduler.machine().name, what);
  for (std::size_t at = 0; (at = line.find(hidden, at)) != std::string::npos;) line.erase(at, hidden.size());
  std::fwrite(line.data(), 1, line.size(), stderr);
}

}  // namespace sim

void log_formatted(LogLevel level, fmt::string_view format, fmt::format_args arguments) noexcept {
  if (sim::tracing && level != LogLevel::debug) sim::say(fmt::vformat(format, arguments));
}

}  // namespace sluice
