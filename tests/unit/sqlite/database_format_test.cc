#include "storage/sqlite/database_format.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <random>

#include "storage/ltx/checksum.h"
#include "storage/sqlite/checksum_vfs.h"

namespace sluice::sqlite {
namespace {

Bytes plaintext_first_page(std::uint32_t claimed_pages) {
  Bytes page(1024);
  std::ranges::copy(as_bytes(kMagic), page.begin());
  store_be<std::uint64_t>(&page[16], 0x0400'0101'08'402020);  // 1024 bytes, of which 8 are reserved
  store_be(&page[28], claimed_pages);
  return page;
}

Bytes ciphertext_page(unsigned seed) {
  std::mt19937 random(seed);
  Bytes page(1024);
  for (std::byte& value : page) value = static_cast<std::byte>(random());
  return page;
}

TEST(DatabaseFormat, HasNoMorePagesThanTheFile) {
  EXPECT_EQ(describe_database(plaintext_first_page(UINT32_MAX), 2048, 0)->pages, 2u);
  EXPECT_EQ(describe_database(plaintext_first_page(9), 2049, 0)->pages, 3u);
  EXPECT_EQ(describe_database(plaintext_first_page(2), 8192, 0)->pages, 2u);
  EXPECT_EQ(describe_database(plaintext_first_page(0), 8192, 0)->pages, 8u);
  EXPECT_EQ(max_pages(8192, 4096, 3), 2u + 3u + 16u);
}

TEST(DatabaseFormat, AcceptsNewerVersions) {
  Bytes page = plaintext_first_page(1);
  page[18] = std::byte{3};
  EXPECT_EQ(describe_database(page, 1024, 0)->journaling, Journaling::rollback);
  page[19] = std::byte{255};
  EXPECT_EQ(describe_database(page, 1024, 0)->journaling, Journaling::foreign);
}

TEST(DatabaseFormat, EncryptedFileNeedsAPageSize) {
  for (unsigned seed = 0; seed < 1000; ++seed) ASSERT_TRUE(looks_encrypted(ciphertext_page(seed))) << seed;
  EXPECT_EQ(describe_database(ciphertext_page(1), 8192, 0).error().code, Errc::not_found);
  EXPECT_EQ(describe_database(ciphertext_page(1), 8192, 2048)->pages, 4u);
  EXPECT_EQ(describe_database(Bytes(1024, std::byte{'x'}), 8192, 2048).error().code, Errc::corrupt);
  EXPECT_FALSE(may_be_encrypted_database(ciphertext_page(1), 8191));
}

TEST(DatabaseFormat, PlaintextHeaderGivesOnlyThePageSize) {
  Bytes page = ciphertext_page(2);
  const Bytes plaintext = plaintext_first_page(1);
  std::copy_n(plaintext.begin(), 32, page.begin());
  const auto format = describe_database(page, 8192, 4096);
  ASSERT_TRUE(format.has_value());
  EXPECT_TRUE(format->encrypted);
  EXPECT_EQ(format->pages, 8u);
}

TEST(ChecksumVfs, MatchesAPageWithOrWithoutItsChecksum) {
  const Bytes stale = plaintext_first_page(1);
  Bytes complete = stale;
  set_vfs_checksum(complete);
  EXPECT_FALSE(uses_checksum_vfs(stale));
  EXPECT_TRUE(uses_checksum_vfs(complete));

  Bytes page = stale;
  EXPECT_TRUE(match_logged_page(Pgno(1), page, ltx::page_checksum(Pgno(1), stale)));
  EXPECT_FALSE(match_logged_page(Pgno(1), page, ltx::page_checksum(Pgno(2), complete)));
  EXPECT_EQ(page, stale);
  EXPECT_TRUE(match_logged_page(Pgno(1), page, ltx::page_checksum(Pgno(1), complete)));
  EXPECT_EQ(page, complete);
}

}  // namespace
}  // namespace sluice::sqlite
