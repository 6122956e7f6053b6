// Turns a time on a wall clock into an instant, and refuses to guess.
#pragma once

#include <cstdint>
#include <string>

#include "base/errors.h"

namespace sluice {

// A `zone` is empty for this process's own, or like Z, +01, -0330, UTC+01:00, CEST or Europe/Berlin. A wall
// time counts seconds as if the clock were in UTC. Errc::invalid_argument continues a sentence about the
// time.

/// Seconds since 1970. Fails if the zone's clocks show `wall_s` twice or never. An abbreviation means what it
/// means in the local zone at that time; otherwise all zones that use it must agree.
Result<std::int64_t> instant_of(std::int64_t wall_s, const std::string& zone);

/// The wall time at an instant.
Result<std::int64_t> wall_time_of(std::int64_t instant_s, const std::string& zone);

}  // namespace sluice
