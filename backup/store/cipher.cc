#include "backup/store/cipher.h"

#include <openssl/evp.h>
#include <openssl/rand.h>

#include <algorithm>

#include "backup/store/store_errors.h"
#include "base/check.h"
#include "storage/ltx/checksum.h"
#include "storage/types/ids.h"

namespace sluice::backup {
namespace {

constexpr std::string_view kCipherMagic = "SLE1";
// Offsets in the header. The depth is the number of components in the object's name.
constexpr std::size_t kDepthAt = 4;
constexpr std::size_t kKeyIdAt = 8;
constexpr std::size_t kSaltAt = 16;
constexpr std::size_t kHeaderCrcAt = 48;

using CipherContext = std::unique_ptr<EVP_CIPHER_CTX, void (*)(EVP_CIPHER_CTX*)>;

unsigned char* writable(std::byte* bytes) {
  return reinterpret_cast<unsigned char*>(bytes);
}

CipherContext make_context(Key::Secret secret, bool encrypts) {
  CipherContext context(EVP_CIPHER_CTX_new(), EVP_CIPHER_CTX_free);
  CHECK(context != nullptr && EVP_CipherInit_ex(context.get(), EVP_aes_256_gcm(), nullptr,
                                                writable(secret.data()), nullptr, encrypts ? 1 : 0) == 1);
  return context;
}

/// Encrypts or decrypts a chunk in place. Its nonce is the index in 11 bytes, and then 1 for the last chunk.
void transform_chunk(EVP_CIPHER_CTX* context, std::uint64_t index, ByteSpan chunk) {
  std::array<std::byte, 12> nonce{};
  store_be(nonce.data() + 3, index);
  nonce.back() = chunk.size() < Cipher::kChunkBytes ? std::byte{1} : std::byte{0};
  int done = 0;
  CHECK(EVP_CipherInit_ex(context, nullptr, nullptr, nullptr, writable(nonce.data()), -1) == 1);
  CHECK(chunk.empty() || EVP_CipherUpdate(context, writable(chunk.data()), &done, writable(chunk.data()),
                                          static_cast<int>(chunk.size())) == 1);
}

bool finish_chunk(EVP_CIPHER_CTX* context) {
  unsigned char none = 0;
  int done = 0;
  return EVP_CipherFinal_ex(context, &none, &done) == 1;
}

std::uint32_t depth_of(std::string_view name) {
  return static_cast<std::uint32_t>(std::ranges::count(name, '/')) + 1;
}

Error not_authentic() {
  return make_error(Errc::corrupt,
                    "it fails its authentication, so it is damaged, truncated or another object");
}

}  // namespace

Cipher::Cipher(const Key& key, std::string_view name) {
  std::ranges::copy(as_bytes(kCipherMagic), header_.begin());
  store_be(header_.data() + kDepthAt, depth_of(name));
  store_be(header_.data() + kKeyIdAt, key.id());
  CHECK(RAND_bytes(writable(header_.data() + kSaltAt), kHeaderCrcAt - kSaltAt) == 1);
  store_be(header_.data() + kHeaderCrcAt, ltx::crc64(header().first(kHeaderCrcAt)));
  derive_secret(key, name);
}

// The name is part of the salt, because OpenSSL limits the length of HKDF's other input.
void Cipher::derive_secret(const Key& key, std::string_view name) {
  secret_ = key.derive(as_bytes(std::string(as_text(header())).append(name)), "sluice backup object");
}

// The CRC keeps a damaged ID from looking like a key that the operator has lost.
Result<Cipher> Cipher::parse(const Keys& keys, ByteView header, std::string_view path,
                             std::string_view known_name) {
  if (!has_magic(header)) return make_error(Errc::corrupt, "it is not encrypted, but a backup key is set");
  if (header.size() < kHeaderBytes ||
      load_be<std::uint64_t>(header.data() + kHeaderCrcAt) != ltx::crc64(header.first(kHeaderCrcAt)))
    return not_authentic();
  const auto id = load_be<std::uint64_t>(header.data() + kKeyIdAt);
  const auto key = std::ranges::find(keys, id, &Key::id);
  if (key == keys.end())
    return missing_key_error(fmt::format(
        "it is encrypted with the key {}; pass a --backup-key-file that has this key", to_hex(id)));
  const auto depth = load_be<std::uint32_t>(header.data() + kDepthAt);
  if (depth < depth_of(known_name)) return not_authentic();
  for (std::uint32_t extra = depth_of(path); extra > depth; --extra) path.remove_prefix(path.find('/') + 1);
  Cipher cipher;
  std::ranges::copy(header.first(kHeaderBytes), cipher.header_.begin());
  cipher.derive_secret(*key, path);
  return cipher;
}

bool Cipher::has_magic(ByteView bytes) {
  return as_text(bytes).starts_with(kCipherMagic);
}

std::uint64_t Cipher::content_size(std::uint64_t stored_size) {
  const std::uint64_t sealed = stored_size - std::min<std::uint64_t>(stored_size, kHeaderBytes);
  const std::uint64_t last = sealed % kSealedBytes;
  return sealed / kSealedBytes * kChunkBytes + (last < kTagBytes ? 1 : last - kTagBytes);
}

void Cipher::seal(std::uint64_t index, ByteView content, Bytes& out) const {
  CHECK(content.size() <= kChunkBytes);
  const std::size_t at = out.size();
  out.insert(out.end(), content.begin(), content.end());
  out.resize(out.size() + kTagBytes);
  const CipherContext context = make_context(secret_, true);
  transform_chunk(context.get(), index, ByteSpan(out).subspan(at, content.size()));
  CHECK(finish_chunk(context.get()) &&
        EVP_CIPHER_CTX_ctrl(context.get(), EVP_CTRL_GCM_GET_TAG, kTagBytes, &out[at + content.size()]) == 1);
}

Result<std::size_t> Cipher::open(std::uint64_t first_index, ByteSpan sealed) const {
  const CipherContext context = make_context(secret_, false);
  std::size_t size = 0;
  for (std::size_t at = 0; at < sealed.size(); at += kSealedBytes) {
    const ByteSpan chunk = sealed.subspan(at, std::min(kSealedBytes, sealed.size() - at));
    if (chunk.size() < kTagBytes) return not_authentic();
    const ByteSpan content = chunk.first(chunk.size() - kTagBytes);
    transform_chunk(context.get(), first_index++, content);
    if (EVP_CIPHER_CTX_ctrl(context.get(), EVP_CTRL_GCM_SET_TAG, kTagBytes, &chunk[content.size()]) != 1 ||
        !finish_chunk(context.get()))
      return not_authentic();
    std::memmove(&sealed[size], chunk.data(), content.size());
    size += content.size();
  }
  return size;
}

}  // namespace sluice::backup
