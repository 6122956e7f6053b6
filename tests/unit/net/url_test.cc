#include "net/url/url.h"

#include <gtest/gtest.h>

namespace sluice::net {
namespace {

TEST(ParseHostPort, AcceptsOnlyValidAddresses) {
  const auto plain = parse_host_port("127.0.0.1:80");
  ASSERT_TRUE(plain);
  EXPECT_EQ(plain->host, "127.0.0.1");
  EXPECT_EQ(plain->port, 80);
  EXPECT_TRUE(plain->loopback());
  const auto all = parse_host_port(":20202");
  ASSERT_TRUE(all);
  EXPECT_EQ(all->host, "");
  EXPECT_FALSE(all->loopback());
  const auto v6 = parse_host_port("[::1]:1");
  ASSERT_TRUE(v6);
  EXPECT_EQ(v6->host, "::1");
  EXPECT_TRUE(v6->loopback());
  EXPECT_FALSE(parse_host_port("0.0.0.0:1")->loopback());
  EXPECT_FALSE(parse_host_port("127.evil.example:1")->loopback());
  for (const char* bad : {"", "host", "host:", "host:x", "host:70000", "::1:80", "[::1]80", "h:-1"}) {
    EXPECT_TRUE(parse_host_port(bad).has_error()) << bad;
  }
}

TEST(ParseNodeUrl, AcceptsOnlyValidUrls) {
  EXPECT_EQ(parse_node_url("http://a:1")->port, 1);
  EXPECT_EQ(parse_node_url("http://a/")->port, 20202);
  EXPECT_EQ(parse_node_url("http://[::1]:7")->host, "::1");
  EXPECT_EQ(parse_node_url("http://[::1]")->host, "::1");
  EXPECT_EQ(parse_node_url("https://a").value().port, kDefaultNodePort);
  for (const char* bad : {"", "a:1", "ftp://a", "http://", "http://:1", "http://a/b", "http://u@a:1"}) {
    EXPECT_TRUE(parse_node_url(bad).has_error()) << bad;
  }
}

TEST(PercentEncode, EscapesReservedCharacters) {
  EXPECT_EQ(percent_encode("tenants/4 2.db%"), "tenants%2F4%202.db%25");
}

TEST(PrimaryUrl, AcceptsValidUrls) {
  const auto full = parse_node_url("http://db-1.internal:20203/");
  ASSERT_TRUE(full.has_value());
  EXPECT_EQ(full->host, "db-1.internal");
  EXPECT_EQ(full->port, 20203);
  EXPECT_EQ(parse_node_url("http://10.0.0.1").value().port, 20202);
  EXPECT_EQ(parse_node_url("http://[::1]:9").value().host, "::1");
}

TEST(PrimaryUrl, RejectsInvalidUrls) {
  for (const char* url : {"", "db-1", "db-1:20202", "ftp://x:1", "http://", "http://x:notaport",
                          "http://x/path", "http://u:p@x"}) {
    const auto parsed = parse_node_url(url);
    ASSERT_TRUE(parsed.has_error()) << url;
    EXPECT_EQ(parsed.error().code, Errc::invalid_argument) << url;
  }
}

TEST(PercentEncode, RoundTripsEveryByte) {
  std::string all;
  for (int byte = 0; byte < 256; ++byte) all += static_cast<char>(byte);
  for (const std::string& text : {all, std::string(), std::string("%"), std::string("a+b %41")})
    EXPECT_EQ(percent_decode(percent_encode(text)).value(), text);
  EXPECT_EQ(percent_encode("a/b c", "/"), "a/b%20c");
  for (const char* bad : {"%", "a%4", "%zz", "abc%"}) EXPECT_TRUE(percent_decode(bad).has_error()) << bad;
}

TEST(ParseUrl, SeparatesCredentialsFromTheOrigin) {
  const char* const text = "https://:s%2Fcret@[::1]:8500/a%20b?token=x";
  const Url url = parse_url(text).value();
  EXPECT_EQ(url.origin(), "https://[::1]:8500");
  EXPECT_EQ(url.address.to_string(), "[::1]:8500");
  EXPECT_EQ(url.password, "s%2Fcret");
  EXPECT_EQ(url.path, "/a%20b");
  EXPECT_EQ(redact_url(text), "https://[::1]:8500/a%20b");
}

TEST(ParseUrl, AcceptsUnusualHostNames) {
  for (const std::string host :
       {"10.0.0.1.nodes.example", "10-0-0-1.pod", "3d8d9e.vm.app.internal", "db_1", "1.2.3.4a"}) {
    const auto url = parse_node_url("http://" + host + ":7");
    ASSERT_TRUE(url.has_value()) << host;
    EXPECT_EQ(url->host, host);
    EXPECT_EQ(parse_host_port(host + ":7").value().host, host);
  }
  EXPECT_EQ(parse_host_port("[fe80::1%eth0]:7").value().host, "fe80::1%eth0");
  for (const char* bad : {"http://a:65536", "http://a:0", "http://a:1x"})
    EXPECT_TRUE(parse_url(bad).has_error()) << bad;
}

}  // namespace
}  // namespace sluice::net
