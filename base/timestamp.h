#pragma once

#include <cstdint>
#include <optional>
#include <string_view>

namespace sluice {

/// Parses an RFC 3339 time, such as 2026-12-24T10:00:00Z or 2026-12-24T11:00:00.250+01:00, into milliseconds
/// since 1970-01-01 UTC. Drops digits below a millisecond. The reverse of format_utc().
std::optional<std::int64_t> parse_timestamp_ms(std::string_view text);

}  // namespace sluice
