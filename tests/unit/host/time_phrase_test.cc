#include "config/time_phrase.h"

#include <gmock/gmock.h>

#include "base/clock.h"
#include "base/timestamp.h"
#include "process/processes.h"

namespace sluice {
namespace {

using testing::HasSubstr;

// NOLINTBEGIN(concurrency-mt-unsafe): the test has one thread
class TimePhrase : public testing::Test {
 protected:
  static void use_zone(const char* zone) { ::setenv("TZ", zone, 1); }
  void SetUp() override { use_zone("CET-1CEST,M3.5.0,M10.5.0/3"); }
  void TearDown() override {
    ::unsetenv("TZ");
    ::tzset();
  }
  // NOLINTEND(concurrency-mt-unsafe)

  /// The time without its fraction, or the error. By default it is 00:30 on the day after summer time began.
  static std::string parsed(const std::string& phrase, const char* now = "2027-03-28T22:30:00Z") {
    const auto time_ms = parse_time_phrase(phrase, parse_timestamp_ms(now).value_or(0));
    return time_ms.has_value() ? format_utc(*time_ms).substr(0, 19) : time_ms.error().message;
  }
};

TEST_F(TimePhrase, IsLocalWithoutAZone) {
  for (const auto& [phrase, time] : {std::pair{"90 seconds ago", "2027-03-28T22:28:30"},
                                     {"2 weeks ago", "2027-03-14T22:30:00"},
                                     {"1.5 h ago", "2027-03-28T21:00:00"},
                                     {"1h30m ago", "2027-03-28T21:00:00"},
                                     {"An hour ago", "2027-03-28T21:30:00"},
                                     {"1 month ago", "2027-02-27T22:30:00"},
                                     {"1 year 2 months ago", "2026-01-28T22:30:00"},
                                     {"yesterday", "2027-03-27T22:30:00"},
                                     {"yesterday 1:00", "2027-03-28T00:00:00"},
                                     {"yesterday 14:00", "2027-03-28T12:00:00"},
                                     {"yesterday 14:00 UTC", "2027-03-27T14:00:00"},
                                     {"00:10:05", "2027-03-28T22:10:05"},
                                     {"12:10 am", "2027-03-28T22:10:00"},
                                     {"2026-12-24", "2026-12-23T23:00:00"},
                                     {"2026-12-24T14:00:00Z", "2026-12-24T14:00:00"}})
    EXPECT_EQ(parsed(phrase), time) << phrase;
}

TEST_F(TimePhrase, TakesWhatSluiceAndJournalctlPrint) {
  for (const char* phrase :
       {"2026-12-24 14:00", "2026-12-24 14:00:00", "2026-12-24T13:00:00.250Z",
        "24 Dec 2026, 08:00:00 GMT-05:00", "Dec 24 14:00:00", "Dec 24 14:00:00.123456",
        "2026-12-24T14:00:00+0100", "2026-12-24T14:00:00.123456+0100", "Thu 2026-12-24 14:00:00 CET",
        "1798117200.123456", "2026-12-24 08:00 EST", "2026-12-24 22:00 Asia/Tokyo",
        "December 24, 2026 2:00 PM", "Thu 24 Dec 2026 01:00:00 PM UTC", "Thu 24 Dec 13:00:00 GMT 2026"})
    EXPECT_EQ(parsed(phrase), "2026-12-24T13:00:00") << phrase;
  EXPECT_EQ(parse_time_phrase("2026-12-24T13:00:00,123456789+00:00", 0).value() % 1000, 123);
  EXPECT_EQ(parsed("Mar 28 14:00:00"), "2027-03-28T12:00:00");
}

TEST_F(TimePhrase, TakesWhatDatePrints) {
  for (const char* zone : {"UTC", "Europe/Berlin", "America/Chicago", "Asia/Kolkata", "America/Sao_Paulo"}) {
    use_zone(zone);
    // Berlin's clocks show the first two alike.
    for (const std::int64_t time_s : {1792888200, 1792891800, 1799134200})
      for (const char* format : {"--", "-R", "-Iminutes", "-Iseconds", "-Ins", "--rfc-3339=seconds",
                                 "--rfc-3339=ns", "+@%s", "+%a %b %e %r %Z %Y"}) {
        const std::string printed =
            run_tool({"env", "LC_ALL=C", "date", fmt::format("--date=@{}", time_s), format}).value();
        EXPECT_EQ(parsed(printed), format_utc(time_s * 1000).substr(0, 19)) << zone << ": " << printed;
      }
  }
  EXPECT_EQ(parsed("2026-12-24T14+01:00"), "2026-12-24T13:00:00");
}

TEST_F(TimePhrase, RefusesToGuess) {
  for (const auto& [phrase, cause] : {std::pair{"2026-10-25 02:30", "occurs twice"},
                                      {"2026-10-25 02:30", "+01:00 or +02:00"},
                                      {"2026-11-01 01:30 America/New_York", "occurs twice"},
                                      {"yesterday 2:30", "does not occur"},
                                      {"2026-12-24 14:00 IST", "several zones"},
                                      {"2026-07-24 14:00 PST", "-08:00 or +08:00"},
                                      {"2026-12-24 14:00 XYZ", "no zone"},
                                      {"2026-12-24 14:00 Europe/Nowhere", "does not know"},
                                      {"Fri 2026-12-24 14:00:00 CET", "day of the week"},
                                      {"2026-02-30", "does not exist"},
                                      {"[ 1234.567890]", "short-iso"}})
    EXPECT_THAT(parsed(phrase), HasSubstr(cause));
  for (const char* phrase :
       {"", " ", "tomorrow", "25:00", "13:00 pm", "14", "ago", "1.5 months ago", "1M ago", "01/02/2026",
        "14:00 15:00", "2026-12-24 14:00:61", "2026-12-24 14", "14:00 +25:00", "Dec 24 26 14:00"})
    EXPECT_TRUE(parse_time_phrase(phrase, 0).has_error()) << phrase;
}

TEST_F(TimePhrase, ASettingNeedsAYearAndAZone) {
  for (const char* phrase : {"Thu, 24 Dec 2026 14:00:00 +0100", "@1798117200", "2026-12-24T13:00:00Z"})
    EXPECT_EQ(parse_fixed_time(phrase).value(), 1798117200000) << phrase;
  for (const char* phrase : {"", "1 day ago", "2026-12-24 14:00", "Dec 24 14:00 UTC", "1798117200"})
    EXPECT_TRUE(parse_fixed_time(phrase).has_error()) << phrase;
}

}  // namespace
}  // namespace sluice
