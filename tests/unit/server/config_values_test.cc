#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "config/config.h"

namespace sluice::server {
namespace {

using ::testing::ElementsAre;
using ::testing::Optional;

std::string expand(std::string_view text) {
  return expand_environment(text, [](const std::string& name) -> std::optional<std::string> {
    if (name == "REGION") return "ams";
    if (name == "PRIMARY_REGION") return "ams";
    if (name == "X_1") return "one";
    return std::nullopt;
  });
}

TEST(ConfigOwner, NeedsTwoNumericIds) {
  EXPECT_EQ(parse_owner("1000:0"), (Owner{1000, 0}));
  for (const char* text : {"", "1000", "1000:", ":1", "app:app", "-1:1", "1:2:3", "4294967295:1"})
    EXPECT_FALSE(parse_owner(text)) << text;
}

TEST(ExpandEnvironment, SupportsLiteFsSyntax) {
  EXPECT_EQ(expand("a $REGION b"), "a ams b");
  EXPECT_EQ(expand("${REGION}/${ X_1 }"), "ams/one");
  EXPECT_EQ(expand("${REGION == 'ams'}"), "true");
  EXPECT_EQ(expand("${REGION != \"ams\"}"), "false");
  EXPECT_EQ(expand("${REGION == PRIMARY_REGION}"), "true");
  EXPECT_EQ(expand("${REGION == X_1}"), "false");
  EXPECT_EQ(expand("[$MISSING]"), "[]");
  EXPECT_EQ(expand("cost: 5$"), "cost: 5$");
  EXPECT_EQ(expand("${REGION"), "${REGION");
  EXPECT_EQ(expand("${ == }"), "${ == }");
  EXPECT_EQ(expand("$1"), "$1");
}

TEST(ParseDuration, AcceptsOnlyValidDurations) {
  EXPECT_THAT(parse_duration_ms("10m"), Optional(600'000));
  EXPECT_THAT(parse_duration_ms("1h30m"), Optional(5'400'000));
  EXPECT_THAT(parse_duration_ms("1.5s"), Optional(1500));
  EXPECT_THAT(parse_duration_ms("250ms"), Optional(250));
  EXPECT_THAT(parse_duration_ms("0"), Optional(0));
  EXPECT_THAT(parse_duration_ms("-1s"), Optional(-1000));
  for (const char* bad : {"", "10", "m", "10x", "1h 2m", "1e3s", "nan s", "99999999999999h"}) {
    EXPECT_EQ(parse_duration_ms(bad), std::nullopt) << bad;
  }
}

TEST(ParseSize, AcceptsOnlyValidSizes) {
  EXPECT_THAT(parse_size("0"), Optional(0u));
  EXPECT_THAT(parse_size("1024"), Optional(1024u));
  EXPECT_THAT(parse_size("1KB"), Optional(1000u));
  EXPECT_THAT(parse_size("2 MiB"), Optional(2u << 20));
  EXPECT_THAT(parse_size("1GiB"), Optional(1u << 30));
  for (const char* bad : {"", "-1", "1X", "1iB", "KB", "99999999999999999999", "99999999999999999TiB"}) {
    EXPECT_EQ(parse_size(bad), std::nullopt) << bad;
  }
}

TEST(SplitCommand, Quotes) {
  EXPECT_THAT(*split_command("a 'b c' \"d\\\"e\" f\\ g ''"), ElementsAre("a", "b c", "d\"e", "f g", ""));
  EXPECT_THAT(*split_command("  "), ElementsAre());
  EXPECT_EQ(split_command("a 'b"), std::nullopt);
}

}  // namespace
}  // namespace sluice::server
