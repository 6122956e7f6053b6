#pragma once

#include <cstdint>
#include <string>

#include "base/errors.h"

namespace sluice::host {

/// Returns the milliseconds since 1970 of a time as people write it. Without a zone, it is a local time. A
/// day without a time means its beginning, but "yesterday" alone means 24 hours ago, as it does for date(1).
///   10 minutes ago    yesterday    yesterday 14:00    14:00:30    2026-12-24 14:00    2026-12-24T13:00:00Z
/// Errc::invalid_argument gives examples.
Result<std::int64_t> parse_time_phrase(const std::string& text, std::int64_t now_ms);

}  // namespace sluice::host
