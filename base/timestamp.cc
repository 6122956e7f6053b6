#include "base/timestamp.h"

#include <algorithm>
#include <chrono>
#include <string>

#include "base/bytes.h"

namespace sluice {
namespace {

/// True if `text` has a digit wherever `shape` has a 9, and the other characters of `shape`.
bool has_shape(std::string_view text, std::string_view shape) {
  return std::ranges::equal(
      text, shape, [](char c, char wanted) { return wanted == '9' ? c >= '0' && c <= '9' : c == wanted; });
}

unsigned number_at(std::string_view text, std::size_t at, std::size_t digits = 2) {
  return parse_integer<unsigned>(text.substr(at, digits)).value_or(0);
}

std::optional<std::chrono::minutes> parse_offset(std::string_view zone) {
  if (zone == "Z") return std::chrono::minutes(0);
  if (!has_shape(zone, "+99:99") && !has_shape(zone, "-99:99")) return std::nullopt;
  if (number_at(zone, 1) > 23 || number_at(zone, 4) > 59) return std::nullopt;
  const std::chrono::minutes offset(number_at(zone, 1) * 60 + number_at(zone, 4));
  return zone.front() == '-' ? -offset : offset;
}

}  // namespace

std::optional<std::int64_t> parse_timestamp_ms(std::string_view text) {
  namespace chrono = std::chrono;
  constexpr std::string_view kShape = "9999-99-99T99:99:99";
  if (!has_shape(text.substr(0, kShape.size()), kShape)) return std::nullopt;
  const chrono::year_month_day date{chrono::year(static_cast<int>(number_at(text, 0, 4))),
                                    chrono::month(number_at(text, 5)), chrono::day(number_at(text, 8))};
  if (!date.ok() || number_at(text, 11) > 23 || number_at(text, 14) > 59 || number_at(text, 17) > 60)
    return std::nullopt;
  chrono::milliseconds time = chrono::sys_days(date).time_since_epoch() + chrono::hours(number_at(text, 11)) +
                              chrono::minutes(number_at(text, 14)) + chrono::seconds(number_at(text, 17));
  std::string_view rest = text.substr(kShape.size());
  if (rest.starts_with('.')) {
    const std::size_t end = rest.find_first_not_of("0123456789", 1);
    if (end == 1 || end == std::string_view::npos) return std::nullopt;
    time += chrono::milliseconds(number_at(std::string(rest.substr(1, end - 1)) + "00", 0, 3));
    rest.remove_prefix(end);
  }
  const auto offset = parse_offset(rest);
  if (!offset) return std::nullopt;
  return (time - *offset).count();
}

}  // namespace sluice
