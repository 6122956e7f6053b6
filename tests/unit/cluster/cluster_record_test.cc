#include "cluster/election/cluster_record.h"

#include <gtest/gtest.h>

namespace sluice::cluster {
namespace {

TEST(ClusterRecord, RoundTrip) {
  Record record{"00000000000000aa", Epoch(7), NodeId(2), {}};
  record.members.push_back({NodeId(1), "a", "http://a:20202", true, Epoch(6)});
  record.members.push_back({NodeId(2), "b \"\\ ü", "", false});
  const std::string text = encode_record(record);
  const auto parsed = parse_record(text);
  ASSERT_TRUE(parsed) << parsed.error().message;
  EXPECT_EQ(encode_record(*parsed), text);
  EXPECT_EQ(parsed->epoch, Epoch(7));
  EXPECT_EQ(parsed->preferred, NodeId(2));
  EXPECT_EQ(parsed->members.at(0).adopted, Epoch(6));
  ASSERT_NE(parsed->find(NodeId(2)), nullptr);
  EXPECT_EQ(parsed->find(NodeId(2))->hostname, "b \"\\ ü");
  EXPECT_FALSE(parsed->find(NodeId(2))->in_sync);
}

TEST(ClusterRecord, ParsesDocumentedFormat) {
  const auto parsed = parse_record(
      R"({"version":1,"cluster_id":"c","epoch":3,"members":[{"id":"0000000000000001","hostname":"a","url":"u","in_sync":true}],"later":1})");
  ASSERT_TRUE(parsed) << parsed.error().message;
  EXPECT_TRUE(parsed->members.at(0).in_sync);
}

TEST(ClusterRecord, EmptyTextIsAnEmptyRecord) {
  ASSERT_TRUE(parse_record(""));
  EXPECT_TRUE(parse_record("")->members.empty());
}

TEST(ClusterRecord, RejectsUnsupportedOrMalformedInput) {
  EXPECT_EQ(parse_record(R"({"version":2})").error().code, Errc::unsupported);
  for (
      const char* text :
      {"{", "[]", "{}", R"({"version":1,"epoch":-1,"members":[]})", R"({"version":1,"epoch":1})",
       R"({"version":1,"epoch":1,"members":[{"id":"1","in_sync":true}]})",
       R"({"version":1,"epoch":1,"members":[{"id":"0000000000000001","in_sync":1}]})",
       R"({"version":1,"epoch":1,"members":[{"id":"0000000000000001","in_sync":true},{"id":"0000000000000001","in_sync":true}]})"})
    EXPECT_EQ(parse_record(text).error().code, Errc::corrupt) << text;
}

}  // namespace
}  // namespace sluice::cluster
