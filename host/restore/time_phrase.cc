#include "host/restore/time_phrase.h"

#include <ctime>
#include <regex>

#include "base/timestamp.h"
#include "config/config.h"

namespace sluice::host {
namespace {

/// `day` is empty, "today", "yesterday" or YYYY-MM-DD, and `time` is HH:MM:SS.
std::optional<std::int64_t> parse_local_time(const std::string& day, const std::string& time,
                                             std::int64_t now_ms) {
  const std::time_t now = now_ms / 1000;
  std::tm parts{};
  ::localtime_r(&now, &parts);
  const std::string today =
      fmt::format("{:04}-{:02}-{:02}", parts.tm_year + 1900, parts.tm_mon + 1, parts.tm_mday);
  const auto as_utc_ms =
      parse_timestamp_ms((day.find('-') != std::string::npos ? day : today) + "T" + time + "Z");
  if (!as_utc_ms) return std::nullopt;
  const std::time_t as_utc = *as_utc_ms / 1000;
  ::gmtime_r(&as_utc, &parts);
  if (day == "yesterday") --parts.tm_mday;
  parts.tm_isdst = -1;
  return std::int64_t{std::mktime(&parts)} * 1000;
}

}  // namespace

Result<std::int64_t> parse_time_phrase(const std::string& text, std::int64_t now_ms) {
  static const std::regex kAgo(R"(([0-9.]+) *(s|sec|second|m|min|minute|h|hour|d|day|w|week)s? +ago)");
  static const std::regex kLocal(R"((today|yesterday|\d{4}-\d\d-\d\d)?[ T]?(?:(\d?\d):(\d\d)(:\d\d)?)?)");
  const std::string phrase = text == "yesterday" ? "1 day ago" : text;
  std::optional<std::int64_t> time_ms = parse_timestamp_ms(phrase);
  std::smatch parts;
  if (std::regex_match(phrase, parts, kAgo)) {
    const bool is_weeks = parts.str(2).front() == 'w';
    if (const auto elapsed_ms = parse_duration_ms(parts.str(1) + (is_weeks ? 'd' : parts.str(2).front())))
      time_ms = std::max<std::int64_t>(now_ms - std::min(*elapsed_ms, now_ms) * (is_weeks ? 7 : 1), 0);
  } else if (std::regex_match(phrase, parts, kLocal) && (parts[1].matched || parts[2].matched)) {
    time_ms = parse_local_time(
        parts.str(1),
        fmt::format("{:0>2}:{:0>2}{}", parts.str(2), parts.str(3), parts[4].matched ? parts.str(4) : ":00"),
        now_ms);
  }
  if (time_ms) return *time_ms;
  return make_error(Errc::invalid_argument, "'" + text +
                                                "' is not a time such as '10 minutes ago', 'yesterday "
                                                "14:00', '2026-12-24 14:00' or 2026-12-24T13:00:00Z");
}

}  // namespace sluice::host
