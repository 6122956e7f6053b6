#include "config/grant.h"

#include <gmock/gmock.h>

namespace sluice::server {
namespace {

using ::testing::ElementsAre;
using ::testing::Not;
using ::testing::StartsWith;

TEST(Grant, SurvivesACertificate) {
  const Grant grant = Grant::create("replica", {"tenants/*", "a b%.db"}).value();
  const auto parsed = parse_grant_uris(grant_uris(grant)).value();
  ASSERT_TRUE(parsed);
  EXPECT_EQ(parsed->role, AccessRole::replica);
  EXPECT_EQ(parsed->databases, grant.databases);
}

TEST(Grant, DoubtfulUrisGiveNoRole) {
  EXPECT_FALSE(parse_grant_uris({"spiffe://example/node"}).value());
  const std::vector<std::vector<std::string>> invalid = {{"sluice:role:root"},
                                                         {"sluice:rol:monitor"},
                                                         {"sluice:databases:a.db"},
                                                         {"sluice:role:monitor", "sluice:role:admin"},
                                                         {"sluice:role:member", "sluice:databases:a.db"}};
  for (const auto& uris : invalid) EXPECT_TRUE(parse_grant_uris(uris).has_error()) << uris.back();
}

TEST(AccessFile, HasOneTokenOnEachLine) {
  const auto grants = parse_access_file("# comment\n\nmonitor m\r\n replica r a.db b/* # edge\n").value();
  ASSERT_EQ(grants.size(), 2U);
  EXPECT_EQ(grants[0].token, "m");
  EXPECT_THAT(grants[1].grant.databases.patterns, ElementsAre("a.db", "b/*"));
}

TEST(AccessFile, ErrorsNameTheLineButNoToken) {
  for (const std::string line : {"s3cret", "s3cret admin", "admin s3cret a.db", "member first"}) {
    const auto parsed = parse_access_file("admin first\n" + line);
    ASSERT_TRUE(parsed.has_error()) << line;
    EXPECT_THAT(parsed.error().message, StartsWith("line 2"));
    EXPECT_THAT(parsed.error().message, Not(::testing::ContainsRegex("s3cret|first")));
  }
}

}  // namespace
}  // namespace sluice::server
