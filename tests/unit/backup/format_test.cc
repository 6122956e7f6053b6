// The bytes of a backup's objects (docs/internals/formats.md), and the times and URLs that users type.
#include <gmock/gmock.h>

#include "backup/archive/database_point.h"
#include "backup/store/backup_url.h"
#include "backup/store/location.h"
#include "backup/store/name_limits.h"
#include "base/timestamp.h"
#include "storage/ltx/decoder.h"
#include "storage/ltx/encoder.h"

namespace sluice::backup {
namespace {

using ::testing::HasSubstr;

std::string hex(ByteView bytes) {
  std::string text;
  for (const std::byte byte : bytes) text += fmt::format("{:02x}", static_cast<unsigned>(byte));
  return text;
}

Bytes encode(const DatabasePoint& point, const std::vector<Bytes>& pages) {
  Bytes image;
  ltx::Encoder encoder;
  const auto sink = [&image](ByteView bytes) {
    image.insert(image.end(), bytes.begin(), bytes.end());
    return Result<void>();
  };
  EXPECT_TRUE(encoder.begin(point.to_header(Txid(1)), sink, ltx::Dialect::backup).has_value());
  for (std::uint32_t i = 0; i < pages.size(); ++i)
    EXPECT_TRUE(encoder.add_page(Pgno(i + 1), pages[i]).has_value());
  EXPECT_TRUE(encoder.finish(Checksum{}).has_value());
  return image;
}

TEST(BackupFormat, HeaderHasTheDocumentedLayout) {
  const Origin origin{0x1111,
                      Epoch(0x22),
                      0xfffffffe,
                      Txid(0x33),
                      Checksum(0x8000000000000044),
                      {1000, 1001, 0640},
                      PointKind::deletion};
  const Bytes image = encode({Txid(5), 0x66, 512, 1, origin}, {Bytes(512)});
  EXPECT_EQ(hex(ByteView(image).subspan(48, 52)),
            "0000000000000033"
            "7fffffff00000000"
            "000003e8"
            "000003e9"
            "0000000000001111"
            "04"
            "000000"
            "21a0"
            "fe01"
            "00000022"
            "8000000000000044");
  ltx::Header former = DatabasePoint{Txid(5), 0x66, 512, 1, origin}.to_header(Txid(1));
  former.reserved[0] = std::byte{3};
  store_be<std::uint16_t>(former.reserved.data() + 6, 0x0a8a);
  EXPECT_EQ(DatabasePoint::from_header(former).value().kind(), PointKind::deletion) << "version 3";
  EXPECT_EQ(hex(ByteView(image).subspan(100, 13)),
            "00000001"
            "0000"
            "04224d186440a7");
  EXPECT_EQ(ltx::verify(ltx::memory_source(image), image.size()).error().code, Errc::corrupt)
      << "not a change set";
}

TEST(BackupFormat, DecoderResumesBetweenAnyTwoPages) {
  std::vector<Bytes> pages(3, Bytes(65536));
  std::uint64_t state = 1;
  for (std::byte& byte : pages[1])
    byte = static_cast<std::byte>((state = state * 6364136223846793005u + 1) >> 56);
  const Bytes image = encode({Txid(1), 0, 65536, 3, std::nullopt}, pages);
  ltx::Decoder first(ltx::memory_source(image), image.size(), ltx::Dialect::backup);
  ASSERT_TRUE(first.begin().has_value());
  for (std::size_t done = 0; done <= pages.size(); ++done, (void)first.next()) {
    ltx::Decoder second(ltx::memory_source(image), image.size(), ltx::Dialect::backup);
    ASSERT_TRUE(second.resume(first.progress()).has_value());
    for (std::size_t i = done; i < pages.size(); ++i)
      EXPECT_TRUE(std::ranges::equal(second.next().value()->content, pages[i]));
    EXPECT_EQ(second.next().value(), nullptr);
  }
}

TEST(Timestamp, ParsesRfc3339) {
  EXPECT_EQ(parse_timestamp_ms("1970-01-02T00:00:01Z"), 86'401'000);
  EXPECT_EQ(parse_timestamp_ms("1970-01-01T01:00:00.5+01:00"), 500);
  EXPECT_EQ(parse_timestamp_ms("1970-01-01T00:00:00.123999999-00:30"), 1'800'123);
  EXPECT_EQ(parse_timestamp_ms(format_utc(1'800'000'000'007)), 1'800'000'000'007);
  for (const char* text : {"", "2026-12-24", "2026-12-24T10:00:00", "2026-02-30T10:00:00Z",
                           "2026-12-24T24:00:00Z", "2026-12-24T10:00:00.Z", "2026-12-24T10:00:00Zx"})
    EXPECT_EQ(parse_timestamp_ms(text), std::nullopt) << text;
}

TEST(Location, NameMayFollowTheOptions) {
  for (const char* url : {"s3://b/p/a/x.db?endpoint=http://h:9000", "s3://b/p/?endpoint=http://h:9000/a/x.db",
                          "s3://b//p?endpoint=http://h:9000&region=r/a/x.db"}) {
    const Location location = Location::parse(url).value();
    EXPECT_EQ(location.url(), "s3://b/p/a/x.db") << url;
    EXPECT_EQ(location.option("endpoint"), "http://h:9000") << url;
  }
  EXPECT_EQ(Location::parse("file:///a b//100%/").value().path, "/a b/100%");
  EXPECT_EQ(Location::parse("file:///a%20b/").value().path, "/a b");
}

TEST(Location, MistakesGetARemedy) {
  EXPECT_THAT(Location::parse("/backups").error().message, HasSubstr("file:///DIRECTORY"));
  EXPECT_THAT(Location::parse("file://backups").error().message, HasSubstr("three slashes"));
  EXPECT_THAT(Location::parse("s3://b/p?endpont=x").error().message, HasSubstr("endpoint, region"));
  EXPECT_THAT(Location::parse("s3://key:secret@b/p").error().message, ::testing::Not(HasSubstr("secret")));
  for (const char* url : {"s3://", "s3://b/../p", "file:///", "s3://b?force-path-style=1"})
    EXPECT_TRUE(Location::parse(url).has_error()) << url;
}

TEST(Location, PastedTextIsRefusedWithItsCause) {
  const std::pair<const char*, const char*> cases[] = {
      {"s3://b/p ", "a space"},
      {" s3://b/p", "a space"},
      {"s3://b/p /app.db", "a space"},
      {"s3://b/p ?region=r", "a space"},
      {"file:///backups/p ", "%20"},
      {"s3://b/p\r", "carriage return"},
      {"s3://b/p\t", "control character"},
      {"s3://b/p\u00a0", "%C2%A0"},
      {"\ufeffs3://b/p", "invisible"},
      {"s3://b/p # production", "comment"},
      {"s3://b/p#top", "fragment"},
      {"s3://b/p\"", "at the end"},
      {"s3://b/p/*", "at the end"},
      {"s3://b/p,s3://c/p", "second URL"},
      {"s3://b/${STAGE}/p", "variable"},
      {"s3://b/p&region=r", "begin with ?"},
      {"s3://b/a%20b/100%", "%25"},
      {"s3://b/p?region=r&region=s", "two values"},
      {"s3://b/p?endpoint=https://h/b", "the name of the bucket"},
      {"abs://a@b/p?endpoint=http://h:10000/a", "the name of the account"},
      {"s3://b/p?endpoint=https://h/s3", "followed by a path"},
      {"https://s3.console.aws.amazon.com/s3/buckets/b?prefix=p/", "console"}};
  for (const auto& [url, cause] : cases) {
    const auto location = parse_root_url(url);
    ASSERT_TRUE(location.has_error()) << url;
    EXPECT_THAT(location.error().message, HasSubstr(cause)) << url;
  }
}

TEST(Location, EscapesReachEveryFolder) {
  EXPECT_EQ(parse_root_url("s3://b/p%20/%0D%23%2A").value().path, "p /\r#*");
  EXPECT_EQ(parse_root_url("s3://b//my backup/b/?endpoint=https://h/").value().path, "my backup/b");
}

TEST(Location, PathBelowAUrlKeepsItsOptions) {
  EXPECT_EQ(url_below("s3://b/p/", "b/1"), "s3://b/p/b/1");
  EXPECT_EQ(url_below("s3://b/p/?endpoint=http://h/", "b/1"), "s3://b/p/b/1?endpoint=http://h");
  EXPECT_EQ(url_below("s3://b?ca-file=/etc/ca", "b/1"), "s3://b/b/1?ca-file=/etc/ca");
  EXPECT_EQ(parse_root_url(url_below("s3://b/p?region=r/q", "b/1")).value().path, "p/q/b/1");
}

TEST(Location, StoreCarriesOnlyNamesWhoseKeysFit) {
  const auto verdict = [](const char* url, const std::string& name) {
    const Result<void> fits = check_fits(Location::parse(url).value(), name);
    return fits.has_value() ? "fits" : errc_name(fits.error().code);
  };
  const auto path_of = [](std::size_t bytes, char filler) {
    std::string path(bytes, filler);
    for (std::size_t at = 50; at + 1 < bytes; at += 50) path[at] = '/';
    return path;
  };
  for (const char* url : {"s3://b/prod", "gs://b/prod", "abs://a@b/prod"}) {
    EXPECT_EQ(verdict(url, path_of(975, 'a')), "fits") << url;
    EXPECT_EQ(verdict(url, path_of(976, 'a')), "too large") << url;
    EXPECT_EQ(verdict(url, path_of(400, '%')), "too large") << url;
  }
  EXPECT_EQ(verdict("file:///b", path_of(1024, '%')), "fits");
  EXPECT_EQ(verdict("file:///b", std::string(85, '\xff')), "fits");
  EXPECT_EQ(verdict("file:///b", std::string(86, '\xff')), "too large");
  EXPECT_EQ(verdict("s3://b", "a\xef\xbf\xbf"), "fits");
  EXPECT_EQ(verdict("abs://a@b", "a\xef\xbf\xbf"), "invalid argument");
  EXPECT_EQ(verdict("abs://a@b", "a\xc2\x81\xee\x80\x80\\."), "fits");
  EXPECT_EQ(verdict("abs://a@b", std::string(86, '\\')), "too large");
  EXPECT_EQ(verdict("s3://b", "a\\b"), "invalid argument");
  EXPECT_EQ(verdict("s3://b", ".. /a"), "invalid argument");
  EXPECT_EQ(verdict("gs://b", ".well-known/acme-challenge/a"), "invalid argument");
}

TEST(Location, KeysAreValidAndDistinct) {
  EXPECT_EQ(key_of_name("tenants/größe 1+.db"), "tenants/größe 1+.db");
  EXPECT_EQ(key_of_name("a%\n\xff"), "a%25%0A%FF");
  EXPECT_EQ(key_of_name(".sluice/tree"), "%2Esluice/tree");
}

}  // namespace
}  // namespace sluice::backup
