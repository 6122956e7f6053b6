#include "config/time_phrase.h"

#include <fmt/format.h>

#include <boost/algorithm/string.hpp>
#include <chrono>
#include <optional>
#include <regex>

#include "base/bytes.h"
#include "base/timestamp.h"
#include "config/config.h"
#include "config/time_zone.h"

namespace sluice {
namespace {

namespace chrono = std::chrono;

/// std::regex needs stack for each character.
constexpr std::size_t kLongestPhrase = 100;

std::regex time_pattern(const std::string& text) {
  return std::regex(text, std::regex::icase);
}

int number_of(const std::ssub_match& digits) {
  return parse_integer<int>(digits.str()).value_or(0);
}

int fraction_ms(const std::ssub_match& digits) {
  return std::stoi((digits.str() + "000").substr(0, 3));
}

/// The position of a name's first three letters in `names`.
unsigned index_of_name(std::string_view names, const std::string& name) {
  return static_cast<unsigned>(names.find(boost::to_lower_copy(name.substr(0, 3))) / 4);
}

Error not_a_time() {
  return make_error(Errc::invalid_argument,
                    "is not a time such as '10 minutes ago', 'yesterday 14:00', '2026-12-24 14:00' or "
                    "2026-12-24T13:00:00Z");
}

chrono::sys_days day_of(std::int64_t wall_s) {
  return chrono::floor<chrono::days>(chrono::sys_seconds(chrono::seconds(wall_s)));
}

/// The same day of an earlier month, or the last day of a shorter month, a whole number of days ago.
Result<std::int64_t> months_ago(int count, std::int64_t now_ms) {
  TRY_ASSIGN(const std::int64_t wall_s, wall_time_of(now_ms / 1000, ""));
  chrono::year_month_day then = chrono::year_month_day(day_of(wall_s)) - chrono::months(count);
  if (!then.ok()) then = then.year() / then.month() / chrono::last;
  return std::max<std::int64_t>(
      now_ms - chrono::milliseconds(day_of(wall_s) - chrono::sys_days(then)).count(), 0);
}

/// `amount` is like "10 minutes", "a month", "1 hour 30 min" or "1h30m".
Result<std::int64_t> parse_ago(std::string amount, std::int64_t now_ms) {
  static const std::regex kPart(
      R"(^(?:([0-9.]+) ?|an? )(?:(months?|years?)|(ms|s(?:ec(?:ond)?s?)?|m(?:in(?:ute)?s?)?|h(?:(?:ou)?rs?|s)?|d(?:ays?|s)?|w(?:eeks?|s)?))(?![a-z]) ?)");
  std::int64_t time_ms = now_ms;
  for (std::smatch part; !amount.empty(); amount = part.suffix()) {
    if (!std::regex_search(amount, part, kPart)) return not_a_time();
    const std::string count = part[1].matched ? part.str(1) : "1";
    if (part[2].matched) {
      const auto whole = parse_integer<std::uint8_t>(count);
      if (!whole) return not_a_time();
      TRY_ASSIGN(time_ms, months_ago(*whole * (part.str(2).front() == 'y' ? 12 : 1), time_ms));
      continue;
    }
    const std::string unit = part[3] == "ms" ? "ms" : part.str(3).substr(0, 1);
    const auto elapsed_ms = parse_duration_ms(count + (unit == "w" ? "d" : unit));
    if (!elapsed_ms) return not_a_time();
    time_ms = std::max<std::int64_t>(time_ms - std::min(*elapsed_ms, time_ms) * (unit == "w" ? 7 : 1), 0);
  }
  return time_ms;
}

/// The parts of a date and a time, which the programs print in many orders.
struct WallTime {
  std::optional<int> days_ago;
  std::optional<int> year;
  std::optional<chrono::month_day> day;
  std::optional<chrono::weekday> weekday;
  std::optional<chrono::milliseconds> time;
  std::string zone;
};

/// Takes each part out of the text once. Only a zone may remain.
Result<WallTime> split_wall_time(std::string text) {
  static const std::string kMonth =
      "(jan(?:uary)?|feb(?:ruary)?|mar(?:ch)?|apr(?:il)?|may|june?|july?|aug(?:ust)?|sep(?:t|tember)?|oct(?:"
      "ober)?|nov(?:ember)?|dec(?:ember)?)";
  static const std::regex kOnlyHour = time_pattern(R"((\dT\d\d)(?=[Z+-]))");  // date -Ihours
  static const std::regex kDate = time_pattern(R"((?:^| )(\d{4})-(\d\d)-(\d\d)(?:T(?=\d)|(?= |$)))");
  static const std::regex kTime =
      time_pattern(R"((?:^| )(\d?\d):([0-5]\d)(?::([0-5]\d)(?:[.,](\d+))?)?(?: ?([ap])m\b)?(?![\d:]))");
  static const std::regex kNearDay = time_pattern("(?:^| )(today|yesterday)(?= |$)");
  static const std::regex kWeekday =
      time_pattern("^ *(sun|mon|tue|wed|thu|fri|sat)(?:day|sday|nesday|rsday|urday)?,?(?= )");
  static const std::regex kNamedDay =
      time_pattern(R"((?:^| )(?:(\d?\d) )" + kMonth + "|" + kMonth + R"( (\d?\d)),?(?= |$))");
  static const std::regex kYear = time_pattern(R"((?:^| )(\d{4}),?(?= |$))");
  static const std::regex kZone = time_pattern(R"([a-z]{1,5}|(utc|gmt)?[+-][\d:]+|[a-z]+/[\w/+-]+|)");
  std::string searched;
  std::smatch part;
  const auto take = [&](const std::regex& pattern) {
    searched = text;
    if (!std::regex_search(searched, part, pattern)) return false;
    text = part.prefix().str() + " " + part.suffix().str();
    return true;
  };
  const auto day = [](unsigned month, int number) { return chrono::month(month) / number; };
  WallTime wall;
  text = std::regex_replace(text, kOnlyHour, "$1:00");
  if (take(kWeekday)) wall.weekday = chrono::weekday(index_of_name("sun mon tue wed thu fri sat", part[1]));
  if (take(kDate)) {
    wall.year = number_of(part[1]);
    wall.day = day(static_cast<unsigned>(number_of(part[2])), number_of(part[3]));
  } else if (take(kNamedDay)) {
    const unsigned month =
        index_of_name("jan feb mar apr may jun jul aug sep oct nov dec", part.str(2) + part.str(3));
    wall.day = day(month + 1, number_of(part[part[1].matched ? 1 : 4]));
    if (take(kYear)) wall.year = number_of(part[1]);
  } else if (take(kNearDay)) {
    wall.days_ago = boost::iequals(part.str(1), "today") ? 0 : 1;
  }
  if (take(kTime)) {
    int hour = number_of(part[1]);
    if (hour > 23 || (part[5].matched && (hour < 1 || hour > 12))) return not_a_time();
    if (part[5].matched) hour = hour % 12 + (boost::iequals(part.str(5), "p") ? 12 : 0);
    wall.time = chrono::hours(hour) + chrono::minutes(number_of(part[2])) +
                chrono::seconds(number_of(part[3])) + chrono::milliseconds(fraction_ms(part[4]));
  }
  wall.zone = boost::trim_copy(text);
  if ((!wall.day && !wall.days_ago && !wall.time) || !std::regex_match(wall.zone, kZone)) return not_a_time();
  return wall;
}

Result<std::int64_t> resolve_wall_time(const WallTime& wall, std::int64_t now_ms) {
  chrono::year_month_day date{};
  if (wall.year && wall.day) {
    date = chrono::year(*wall.year) / *wall.day;
  } else {
    TRY_ASSIGN(const std::int64_t now_s, wall_time_of(now_ms / 1000, wall.zone));
    const chrono::year_month_day today(day_of(now_s) - chrono::days(wall.days_ago.value_or(0)));
    date = wall.day ? today.year() / *wall.day : today;
    if (date > today) date -= chrono::years(1);
  }
  if (!date.ok()) return make_error(Errc::invalid_argument, "names a day that does not exist");
  if (wall.weekday && *wall.weekday != chrono::weekday(date))
    return make_error(Errc::invalid_argument, "has a day of the week that does not fit its date");
  const std::int64_t time_ms = wall.time.value_or(chrono::milliseconds(0)).count();
  const chrono::seconds midnight = chrono::sys_days(date).time_since_epoch();
  TRY_ASSIGN(const std::int64_t instant_s, instant_of(midnight.count() + time_ms / 1000, wall.zone));
  return instant_s * 1000 + time_ms % 1000;
}

/// Without `now_ms`, the time must not depend on the present or on the local zone.
Result<std::int64_t> parse_phrase(std::string text, std::optional<std::int64_t> now_ms) {
  static const std::regex kSpaces("(\\s|\xc2\xa0|\xe2\x80\xaf)+");  // also those that do not break
  static const std::regex kEpoch(R"((?:@(\d{1,11})|(\d{10}))(?:\.(\d+))?)");
  static const std::regex kSinceBoot(R"(\[ ?\d+\.\d+.*)");
  if (text.size() > kLongestPhrase) return not_a_time();
  text = boost::trim_copy(std::regex_replace(text, kSpaces, " "));
  if (const auto time_ms = parse_timestamp_ms(text)) return *time_ms;
  if (std::smatch part; std::regex_match(text, part, kEpoch) && (now_ms || part[1].matched))
    return std::stoll(part.str(1) + part.str(2)) * 1000 + fraction_ms(part[3]);
  if (std::regex_match(text, kSinceBoot))
    return make_error(Errc::invalid_argument,
                      "counts from a boot; take the time from `journalctl -o short-iso`");
  if (static const std::regex kCapitalM(R"(\d ?M(?![A-Za-z]).* ago)"); std::regex_search(text, kCapitalM))
    return make_error(Errc::invalid_argument, "can mean minutes or months; write the word");
  const std::string lower = boost::iequals(text, "yesterday") ? "1 day ago" : boost::to_lower_copy(text);
  if (now_ms && lower.ends_with(" ago")) return parse_ago(lower.substr(0, lower.size() - 4), *now_ms);
  const Result<WallTime> wall = split_wall_time(text);
  if (!now_ms && (wall.has_error() || !wall->year || wall->zone.empty()))
    return make_error(Errc::invalid_argument, "is not a time with a zone, such as 2026-12-24T10:00:00Z");
  if (wall.has_error()) return wall.error();
  return resolve_wall_time(*wall, now_ms.value_or(0));
}

Result<std::int64_t> naming_phrase(const std::string& text, Result<std::int64_t> time_ms) {
  if (time_ms.has_value()) return time_ms;
  return make_error(Errc::invalid_argument, fmt::format("'{}' {}", text, time_ms.error().message));
}

}  // namespace

Result<std::int64_t> parse_time_phrase(const std::string& text, std::int64_t now_ms) {
  return naming_phrase(text, parse_phrase(text, now_ms));
}

Result<std::int64_t> parse_fixed_time(const std::string& text) {
  return naming_phrase(text, parse_phrase(text, std::nullopt));
}

}  // namespace sluice
