#include <gtest/gtest.h>

#include <algorithm>

#include "storage/sqlite/schema_version.h"
#include "tests/unit/golden/sqlite_process.h"

namespace sluice::sqlite {
namespace {

class SchemaGolden : public ::testing::Test {
 protected:
  static Bytes build(const std::string& sql, std::uint32_t page_size = 512) {
    const test::TempDir dir;
    const std::string path = dir.path() + "/a.db";
    test::SqliteProcess db(path);
    db.sql("PRAGMA synchronous=OFF; PRAGMA page_size=" + std::to_string(page_size) + ";" + sql);
    db.close();
    return test::read_bytes(path);
  }
  static Result<SchemaVersion> parse(const Bytes& file, std::uint32_t page_size = 512) {
    const auto read = [&](Pgno pgno, ByteSpan out) -> Result<void> {
      std::copy_n(&file.at((pgno.value() - 1) * out.size()), out.size(), out.data());
      return {};
    };
    return read_schema_version(page_size, static_cast<std::uint32_t>(file.size() / page_size), read);
  }
  static bool follows(const std::string& before, const std::string& after) {
    const auto first = parse(build(before));
    const auto second = parse(build(after));
    EXPECT_TRUE(first.has_value() && second.has_value());
    return first.has_value() && second.has_value() && can_follow(*first, *second);
  }
  /// Needs interior and overflow pages. `last` is at the end of the last overflow page.
  static std::string views(char last) {
    std::string sql;
    for (std::size_t i = 0; i < 12; ++i)
      sql += "CREATE VIEW v" + std::to_string(i) + " AS SELECT '" + std::string(110 * i, 'x') +
             (i == 11 ? last : 'x') + "';";
    return sql;
  }
};

TEST_F(SchemaGolden, ReadersFollowOnlyAnEqualSchemaOrAHigherCookie) {
  const std::string a = "CREATE TABLE a(x);";
  const std::string b = "CREATE TABLE b(x);";
  EXPECT_TRUE(follows(a + b, a + b + "INSERT INTO a VALUES(1);"));
  EXPECT_TRUE(follows(a, b + a));
  EXPECT_FALSE(follows(a + b, b + a));
  EXPECT_FALSE(follows(a + b + "DROP TABLE b;", a));
  EXPECT_FALSE(follows(a, "PRAGMA encoding='UTF-16';" + a + b));
  EXPECT_FALSE(follows(views('a'), views('b')));
}

TEST_F(SchemaGolden, PageLayoutDoesNotMatter) {
  const auto small = parse(build(views('a')));
  const auto large = parse(build(views('a'), 65536), 65536);
  ASSERT_TRUE(small.has_value() && large.has_value());
  EXPECT_EQ(small->digest, large->digest);
}

TEST_F(SchemaGolden, DamageIsReportedAsCorruption) {
  Bytes file = build(views('a'));
  int rejected = 0;
  for (std::byte& one : file) {
    one = ~one;
    if (const auto version = parse(file); version.has_error()) {
      EXPECT_EQ(version.error().code, Errc::corrupt);
      ++rejected;
    }
    one = ~one;
  }
  EXPECT_GT(rejected, 50);
  store_be<std::uint32_t>(&file[108], 1);  // the root becomes its own child
  EXPECT_TRUE(parse(file).has_error());
}

}  // namespace
}  // namespace sluice::sqlite
