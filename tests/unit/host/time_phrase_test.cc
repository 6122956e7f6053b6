#include "host/restore/time_phrase.h"

#include <gtest/gtest.h>

#include "base/clock.h"
#include "base/timestamp.h"

namespace sluice::host {
namespace {

TEST(TimePhrase, IsLocalWithoutAZone) {
  ::setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3", 1);
  ::tzset();
  const std::int64_t now_ms =
      *parse_timestamp_ms("2027-03-28T22:30:00Z");  // 00:30 on the day after summer time began
  for (const auto& [phrase, time] : {std::pair{"90 seconds ago", "2027-03-28T22:28:30Z"},
                                     {"2 weeks ago", "2027-03-14T22:30:00Z"},
                                     {"yesterday", "2027-03-27T22:30:00Z"},
                                     {"yesterday 1:00", "2027-03-28T00:00:00Z"},
                                     {"yesterday 14:00", "2027-03-28T12:00:00Z"},
                                     {"00:10:05", "2027-03-28T22:10:05Z"},
                                     {"2026-12-24", "2026-12-23T23:00:00Z"},
                                     {"2026-12-24 14:00", "2026-12-24T13:00:00Z"},
                                     {"2026-12-24T14:00:00Z", "2026-12-24T14:00:00Z"}})
    EXPECT_EQ(format_utc(parse_time_phrase(phrase, now_ms).value()), format_utc(*parse_timestamp_ms(time)))
        << phrase;
  for (const char* phrase : {"", " ", "tomorrow", "25:00", "2026-02-30", "3 months ago", "14"})
    EXPECT_TRUE(parse_time_phrase(phrase, now_ms).has_error()) << phrase;
  ::unsetenv("TZ");
  ::tzset();
}

}  // namespace
}  // namespace sluice::host
