#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <random>

#include "backup/store/cipher.h"
#include "backup/store/encrypting_store.h"
#include "tests/unit/backup/fixtures.h"

namespace sluice::backup {
namespace {

using ::testing::HasSubstr;
using testing::MemoryStore;

Key key_of(std::uint8_t value) {
  Key key;
  key.secret.fill(std::byte{value});
  return key;
}

Bytes random_content(std::size_t size) {
  std::mt19937 random(static_cast<unsigned>(size));
  Bytes content(size);
  for (std::byte& byte : content) byte = static_cast<std::byte>(random());
  return content;
}

class EncryptionTest : public ::testing::Test {
 protected:
  static constexpr std::size_t kChunk = Cipher::kChunkBytes;

  MemoryStore* const plain_ = new MemoryStore(system_clock());
  const std::unique_ptr<ObjectStore> store_ =
      with_encryption(std::unique_ptr<ObjectStore>(plain_), "root/", Keys{key_of(1)});
};

TEST_F(EncryptionTest, EveryRangeAndSizeReadsBack) {
  for (const std::size_t size : {std::size_t{0}, std::size_t{1}, kChunk - 1, kChunk, kChunk + 1, 3 * kChunk,
                                 ObjectStore::kMaxReadBytes}) {
    const Bytes content = random_content(size);
    ASSERT_TRUE(
        store_->put("d/a", content, 0, IfExists::replace).has_value());  // which outdates a cached header
    for (const std::size_t offset : {kChunk + 1, kChunk, kChunk - 1, std::size_t{1}}) {
      if (offset > size) continue;
      Bytes piece(kChunk + 2);
      piece.resize(store_->read_some("d/a", offset, piece).value());
      EXPECT_TRUE(
          std::ranges::equal(piece, ByteView(content).subspan(offset, std::min(size - offset, kChunk + 2))));
    }
    EXPECT_TRUE(store_->get("d/a").value() == content) << size;
  }
}

TEST_F(EncryptionTest, ChangedTruncatedAndReorderedBytesAreDamage) {
  ASSERT_TRUE(store_->put("d/a", random_content(2 * kChunk + 5), 0, IfExists::fail).has_value());
  Bytes& stored = plain_->content("d/a");
  const Bytes intact = stored;
  for (std::size_t at = 0; at < intact.size(); at += at < 100 || at + 100 > intact.size() ? 1 : 41) {
    stored[at] ^= std::byte{1};
    EXPECT_EQ(store_->get("d/a").error().code, Errc::corrupt) << at;
    stored.resize(at);
    EXPECT_EQ(store_->get("d/a").error().code, Errc::corrupt) << at;
    stored = intact;
  }
  const auto chunk = [&](std::size_t index) {
    return &stored[Cipher::kHeaderBytes + index * Cipher::kSealedBytes];
  };
  std::swap_ranges(chunk(0), chunk(1), chunk(1));
  EXPECT_EQ(store_->get("d/a").error().code, Errc::corrupt);
  stored = intact;
  stored.resize(Cipher::kHeaderBytes + Cipher::kSealedBytes);
  EXPECT_EQ(store_->get("d/a").error().code, Errc::corrupt);
}

TEST_F(EncryptionTest, ObjectIsValidOnlyUnderItsName) {
  for (const char* key : {"d/a", "d/b", "e/d/a"})
    ASSERT_TRUE(store_->put(key, as_bytes(key), 0, IfExists::fail).has_value());
  for (const char* key : {"d/b", "e/d/a"}) {
    plain_->content(key) = plain_->content("d/a");
    EXPECT_EQ(store_->get(key).error().code, Errc::corrupt) << key;
  }
}

TEST(Cipher, MissingKeyIsNamedAndIsNotDamage) {
  const Cipher cipher(key_of(1), "a");
  const Error error = Cipher::parse({key_of(2)}, cipher.header(), "root/a", "a").error();
  EXPECT_EQ(error.code, Errc::invalid_argument);
  EXPECT_THAT(error.message, HasSubstr(to_hex(key_of(1).id())));
  EXPECT_TRUE(Cipher::parse({key_of(2), key_of(1)}, cipher.header(), "root/a", "a").has_value());
}

// Made from docs/internals/formats.md, with Python's cryptography package.
TEST(Cipher, ReadsAnObjectOfAnotherImplementation) {
  constexpr std::string_view kHex =
      "534c453100000002281617680b9ef558000102030405060708090a0b0c0d0e0f1011121314151617"
      "18191a1b1c1d1e1f6831d4fba4ba8fb499b54543d954e37d8fbe70e0d494fdcef92f8b0ff8994c";
  Bytes object;
  for (std::size_t at = 0; at < kHex.size(); at += 2)
    object.push_back(std::byte{*parse_integer<std::uint8_t>(kHex.substr(at, 2), 16)});
  const ByteSpan sealed = ByteSpan(object).subspan(Cipher::kHeaderBytes);
  const std::size_t size =
      Cipher::parse({key_of(1)}, object, "root/d/a", "a").value().open(0, sealed).value();
  EXPECT_EQ(as_text(sealed.first(size)), "content");
}

}  // namespace
}  // namespace sluice::backup
