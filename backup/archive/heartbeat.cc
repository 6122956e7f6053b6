#include "backup/archive/heartbeat.h"

#include <sstream>

#include "backup/archive/archive.h"

namespace sluice::backup {
namespace {

const std::string kHeartbeatKey = kInternalDirectory + "heartbeat";

}  // namespace

Result<void> write_heartbeat(ObjectStore& store, const Heartbeat& heartbeat) {
  std::string text = fmt::format("{} {} {}\n", heartbeat.time_ms, heartbeat.interval_ms, heartbeat.lag_ms);
  for (const std::string& pattern : heartbeat.excluded.patterns) text += pattern + "\n";
  return store.put(kHeartbeatKey, as_bytes(text), heartbeat.time_ms, IfExists::replace);
}

Result<std::optional<Heartbeat>> read_heartbeat(ObjectStore& store) {
  constexpr std::int64_t kLargest = std::int64_t{1} << 48;  // keeps sums of the numbers from overflowing
  const auto bytes = store.get(kHeartbeatKey);
  if (bytes.has_error() && !is_object_damage(bytes.error())) return bytes.error();
  std::istringstream lines{bytes.has_value() ? std::string(as_text(*bytes)) : ""};
  Heartbeat heartbeat;
  for (std::int64_t* const number : {&heartbeat.time_ms, &heartbeat.interval_ms, &heartbeat.lag_ms})
    if (!(lines >> *number) || *number < 0 || *number > kLargest) return std::optional<Heartbeat>();
  for (std::string line; std::getline(lines, line);)
    if (!line.empty()) heartbeat.excluded.patterns.push_back(line);
  return std::optional(heartbeat);
}

}  // namespace sluice::backup
