#include "config/time_zone.h"

#include <cctz/time_zone.h>
#include <fmt/format.h>

#include <boost/algorithm/string.hpp>
#include <ctime>
#include <functional>
#include <regex>
#include <set>

#include "base/input_file.h"

namespace sluice {
namespace {

constexpr std::int64_t kSecondsPerDay = 86'400;

struct ZoneState {
  std::int64_t offset_s;
  std::string abbreviation;
};
using Zone = std::function<ZoneState(std::int64_t instant_s)>;

// The C library reads every form of $TZ, as it does for date(1). cctz would take a POSIX rule for UTC.
ZoneState local_zone(std::int64_t instant_s) {
  const std::time_t time = instant_s;
  std::tm parts{};
  ::localtime_r(&time, &parts);
  return {parts.tm_gmtoff, parts.tm_zone != nullptr ? parts.tm_zone : ""};
}

Zone fixed_zone(std::int64_t offset_s) {
  return [offset_s](std::int64_t) { return ZoneState{offset_s, ""}; };
}

Result<Zone> named_zone(const std::string& name) {
  cctz::time_zone zone;
  if (!cctz::load_time_zone(name, &zone))
    return make_error(Errc::invalid_argument,
                      "has a zone that this machine does not know; check its spelling, or install tzdata");
  return Zone([zone](std::int64_t instant_s) {
    const auto found = zone.lookup(cctz::time_point<cctz::seconds>(cctz::seconds(instant_s)));
    return ZoneState{found.offset, found.abbr};
  });
}

/// The offsets with which the zone's clocks show `wall_s`, under `abbreviation` unless that is empty.
std::set<std::int64_t> offsets_showing(const Zone& zone, std::int64_t wall_s,
                                       const std::string& abbreviation) {
  std::set<std::int64_t> offsets;
  for (const std::int64_t near_s : {wall_s - kSecondsPerDay, wall_s, wall_s + kSecondsPerDay}) {
    const std::int64_t offset_s = zone(near_s).offset_s;
    const ZoneState then = zone(wall_s - offset_s);
    if (then.offset_s == offset_s &&
        (abbreviation.empty() || boost::iequals(then.abbreviation, abbreviation)))
      offsets.insert(offset_s);
  }
  return offsets;
}

std::string list_offsets(const std::set<std::int64_t>& offsets) {
  std::vector<std::string> texts;
  texts.reserve(offsets.size());
  for (const std::int64_t offset_s : offsets)
    texts.push_back(fmt::format("{}{:02}:{:02}", offset_s < 0 ? '-' : '+', std::abs(offset_s) / 3600,
                                std::abs(offset_s) / 60 % 60));
  return boost::join(texts, " or ");
}

// Both seasons count. Otherwise PST in July would mean Manila, without a word.
Result<Zone> abbreviated_zone(const std::string& abbreviation, std::int64_t wall_s) {
  std::set<std::int64_t> offsets = offsets_showing(local_zone, wall_s, abbreviation);
  std::vector<std::string> lines;
  if (offsets.empty())
    boost::split(lines,
                 value_or(read_text_file("/usr/share/zoneinfo/zone1970.tab"), "", "no zone is known then"),
                 boost::is_any_of("\n"));
  for (const std::string& line : lines) {
    std::vector<std::string> fields;  // countries, coordinates, name
    boost::split(fields, line, boost::is_any_of("\t"));
    if (line.starts_with('#') || fields.size() < 3) continue;
    TRY_ASSIGN(const Zone zone, named_zone(fields[2]));
    for (const int days : {-270, -180, -90, 0})
      if (const ZoneState then = zone(wall_s + days * kSecondsPerDay);
          boost::iequals(then.abbreviation, abbreviation))
        offsets.insert(then.offset_s);
  }
  if (offsets.size() == 1) return fixed_zone(*offsets.begin());
  if (offsets.empty())
    return make_error(Errc::invalid_argument,
                      "has the word " + abbreviation +
                          ", which is no zone that this machine knows; write an offset such as +01:00");
  return make_error(Errc::invalid_argument,
                    fmt::format("is ambiguous, because several zones are called {}; write {} instead",
                                abbreviation, list_offsets(offsets)));
}

Result<Zone> find_zone(const std::string& name, std::int64_t wall_s) {
  static const std::regex kOffset(R"((?:UTC|GMT)?([+-])([01]?\d|2[0-3])(?::?([0-5]\d))?)", std::regex::icase);
  static const std::regex kUniversal("Z|UT|UTC|GMT", std::regex::icase);
  static const std::regex kPlace(R"([A-Za-z]+(/[\w+-]+)+)");
  ::tzset();
  if (name.empty()) return Zone(local_zone);
  if (std::regex_match(name, kUniversal)) return fixed_zone(0);
  if (std::regex_match(name, kPlace)) return named_zone(name);
  std::smatch parts;
  if (!std::regex_match(name, parts, kOffset)) return abbreviated_zone(name, wall_s);
  const std::int64_t minutes = std::stoll(parts.str(2)) * 60 + std::stoll("0" + parts.str(3));
  return fixed_zone(parts[1] == '-' ? -60 * minutes : 60 * minutes);
}

}  // namespace

Result<std::int64_t> instant_of(std::int64_t wall_s, const std::string& zone) {
  TRY_ASSIGN(const Zone found, find_zone(zone, wall_s));
  const std::set<std::int64_t> offsets = offsets_showing(found, wall_s, "");
  if (offsets.size() == 1) return wall_s - *offsets.begin();
  if (offsets.empty())
    return make_error(
        Errc::invalid_argument,
        "does not occur, because the clocks are put forward over it; choose a time before or after");
  return make_error(
      Errc::invalid_argument,
      fmt::format("occurs twice, because the clocks are put back; give the zone as {}, of which the "
                  "last is the earlier time",
                  list_offsets(offsets)));
}

Result<std::int64_t> wall_time_of(std::int64_t instant_s, const std::string& zone) {
  TRY_ASSIGN(const Zone found, find_zone(zone, instant_s + local_zone(instant_s).offset_s));
  return instant_s + found(instant_s).offset_s;
}

}  // namespace sluice
