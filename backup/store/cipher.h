// The format of an encrypted object (docs/internals/formats.md): the STREAM construction of Hoang,
// Reyhanitabar, Rogaway and Vizár (CRYPTO 2015) over AES-256-GCM, with a key of its own for each object.
//
//   header   magic (4) | depth (4) | key ID (8) | salt (32) | CRC-64 of these (8)
//   chunks   ciphertext | tag (16); each has kChunkBytes of content, but the last one has fewer, or none
#pragma once

#include <array>
#include <optional>
#include <string_view>

#include "backup/store/keys.h"

namespace sluice::backup {

/// Encrypts or decrypts the chunks of one object. A value type; its methods are thread-safe.
class Cipher {
 public:
  static constexpr std::size_t kHeaderBytes = 56;
  static constexpr std::size_t kChunkBytes = 16u << 10;
  static constexpr std::size_t kTagBytes = 16;
  static constexpr std::size_t kSealedBytes = kChunkBytes + kTagBytes;  ///< of every chunk but the last

  /// For a new object. `name` is its key below the root of the backup, and cannot be changed afterwards.
  Cipher(const Key& key, std::string_view name);
  /// For a stored object. `path` ends with its name, and `known_name` is the end of `path` that must be part
  /// of it.
  ///   Errc::corrupt           the header is missing or damaged, or the object has another name
  ///   Errc::invalid_argument  `keys` lacks the object's key
  static Result<Cipher> parse(const Keys& keys, ByteView header, std::string_view path,
                              std::string_view known_name);

  /// True if `bytes` are the beginning of an encrypted object.
  static bool has_magic(ByteView bytes);
  /// The size of the content. For a size that no object has, it is one that cannot be read in full.
  static std::uint64_t content_size(std::uint64_t stored_size);

  ByteView header() const { return header_; }
  /// Appends chunk number `index` to `out`.
  void seal(std::uint64_t index, ByteView content, Bytes& out) const;
  /// Decrypts consecutive chunks in place, and returns the size of their content, which is then at the start
  /// of `sealed`. Errc::corrupt unless they are this object's, in full and in this position.
  Result<std::size_t> open(std::uint64_t first_index, ByteSpan sealed) const;

 private:
  Cipher() = default;
  void derive_secret(const Key& key, std::string_view name);

  std::array<std::byte, kHeaderBytes> header_{};
  Key::Secret secret_{};
};

}  // namespace sluice::backup
