// Times as people write them, and as Sluice, date(1) and journalctl(1) print them in English.
#pragma once

#include <cstdint>
#include <string>

#include "base/errors.h"

namespace sluice {

/// Returns the milliseconds since 1970. Without a zone (see time_zone.h), it is a local time. A day without a
/// time means its beginning, but "yesterday" alone means 24 hours ago, as it does for date(1). A day without
/// a year is the latest such day up to today.
///   10 minutes ago    1 month ago    yesterday 14:00    2026-12-24 14:00 CET    Dec 24 14:00:00 @1798117200
/// Errc::invalid_argument gives the cause, or examples.
Result<std::int64_t> parse_time_phrase(const std::string& text, std::int64_t now_ms);

/// For a setting, which is read again later and on other machines: the time must have a year and a zone.
Result<std::int64_t> parse_fixed_time(const std::string& text);

}  // namespace sluice
