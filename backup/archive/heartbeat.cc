#include "backup/archive/heartbeat.h"

#include <array>

#include "backup/archive/archive.h"

namespace sluice::backup {
namespace {

const std::string kHeartbeatKey = kInternalDirectory + "heartbeat";
using HeartbeatBytes = std::array<std::byte, 24>;

}  // namespace

Result<void> write_heartbeat(ObjectStore& store, const Heartbeat& heartbeat) {
  HeartbeatBytes bytes{};
  store_be(&bytes[0], static_cast<std::uint64_t>(heartbeat.time_ms));
  store_be(&bytes[8], static_cast<std::uint64_t>(heartbeat.interval_ms));
  store_be(&bytes[16], static_cast<std::uint64_t>(heartbeat.lag_ms));
  return store.put(kHeartbeatKey, bytes, heartbeat.time_ms, IfExists::replace);
}

Result<std::optional<Heartbeat>> read_heartbeat(ObjectStore& store) {
  HeartbeatBytes bytes{};
  const Result<void> read = store.read(kHeartbeatKey, 0, bytes);
  if (read.has_error() && !is_object_damage(read.error())) return read.error();
  // The limit keeps sums of these numbers from overflowing.
  const auto number = [&bytes](std::size_t at) {
    return static_cast<std::int64_t>(load_be<std::uint64_t>(&bytes[at]) % (std::uint64_t{1} << 48));
  };
  return read.has_value() ? std::optional(Heartbeat{number(0), number(8), number(16)}) : std::nullopt;
}

}  // namespace sluice::backup
