// The proxy's parser, and its rewriting of heads.
#include <gmock/gmock.h>

#include "net/proxy/proxy_request.h"

namespace sluice::net {
namespace {

using ::testing::HasSubstr;
using ::testing::Not;
using Encoding = MessageParser::Encoding;
using Kind = MessageParser::Kind;

class ProxyMessages : public ::testing::Test {
 protected:
  ProxyRequest request(const std::string& line, const std::string& fields = "") {
    const std::string text = line + " HTTP/1.1\r\nHost: app\r\n" + fields + "\r\n";
    EXPECT_EQ(parser_.parse_head(Kind::request, text).value(), text.size());
    return {parser_.head(), source_, options_};
  }
  std::string forwarded(const std::string& fields) {
    std::string out;
    append_request_head(out, request("POST /", fields), 0, std::nullopt, false);
    return out;
  }

  MessageParser parser_;
  RequestSource source_{false, "192.0.2.7", "sluice-1"};
  ProxyOptions options_;
};

TEST_F(ProxyMessages, ChunkedBodyLosesExtensionsAndTrailersAtEverySplit) {
  const std::string body = "3;x=y\r\nabc\r\n2\r\nde\r\n0\r\nTrailer: z\r\n\r\n";
  for (std::size_t split = 0; split <= body.size(); ++split) {
    request("POST /", "Transfer-Encoding: chunked\r\n");
    std::string out;
    const std::size_t first = parser_.parse_body(body.substr(0, split), Encoding::identity, out).value();
    const std::size_t second =
        parser_.parse_body(body.substr(first) + "NEXT", Encoding::identity, out).value();
    EXPECT_TRUE(parser_.is_done()) << split;
    EXPECT_EQ(first + second, body.size()) << split;
    EXPECT_EQ(out, "abcde") << split;
  }
}

TEST_F(ProxyMessages, OnlyAResponseWithoutALengthEndsWithTheConnection) {
  std::string out;
  ASSERT_TRUE(parser_.parse_head(Kind::response, "HTTP/1.0 200 OK\r\n\r\n").has_value());
  ASSERT_TRUE(parser_.parse_body("abc", Encoding::chunked, out).has_value());
  ASSERT_TRUE(parser_.parse_end(Encoding::chunked, out).has_value());
  EXPECT_EQ(out, "3\r\nabc\r\n0\r\n\r\n");
  ASSERT_TRUE(parser_.parse_head(Kind::response, "HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\n").has_value());
  ASSERT_TRUE(parser_.parse_body("abc", Encoding::identity, out).has_value());
  EXPECT_TRUE(parser_.parse_end(Encoding::identity, out).has_error());
}

TEST_F(ProxyMessages, PatternsOverrideTheMethod) {
  using enum ProxyRequest::Kind;
  options_.passthrough = {"*.png", "/a?[b]"};
  options_.always_forward = {"/auth/*"};
  EXPECT_EQ(request("GET /x").kind, read);
  EXPECT_EQ(request("PURGE /x").kind, write);
  EXPECT_EQ(request("POST /a/b.png?x").kind, passthrough);
  EXPECT_EQ(request("POST /x?a.png").kind, write);
  EXPECT_EQ(request("POST /axb").kind, write);
  EXPECT_EQ(request("GET /%61uth/callback").kind, write);
}

TEST_F(ProxyMessages, LatestValidPositionCounts) {
  EXPECT_EQ(request("GET /", "Cookie: a=b; sluice_position=2-f\r\nSluice-Position: 1-ff\r\n").position,
            (Watermark{2, 15}));
  for (const std::string cookie : {"xsluice_position=1-1", "sluice_position=1", "sluice_position=1-1x",
                                   "sluice_position=1-fffffffffffffffff"})
    EXPECT_FALSE(request("GET /", "Cookie: " + cookie + "\r\n").position) << cookie;
}

TEST_F(ProxyMessages, ConnectionFieldCannotRemoveTheFraming) {
  const std::string head =
      forwarded("Connection: Content-Length, Host, X-A\r\nContent-Length: 3\r\nX-A: 1\r\n");
  EXPECT_THAT(head, HasSubstr("\r\nHost: app\r\nContent-Length: 3\r\n"));
  EXPECT_THAT(head, Not(HasSubstr("X-A")));
}

}  // namespace
}  // namespace sluice::net
