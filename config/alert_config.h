// Who is told of problems (docs/guides/monitoring.md). The heartbeat's keys are those of Litestream.
#pragma once

#include <cstdint>
#include <string>

namespace sluice {

struct AlertConfig {
  std::string heartbeat_url;  ///< a secret: whoever knows it can silence the alarm
  std::int64_t heartbeat_interval_ms = 5 * 60'000;
  std::string command;  ///< for `sh -c`

  bool is_set() const { return !heartbeat_url.empty() || !command.empty(); }
};

}  // namespace sluice
