// The keys of encrypted backups, and their file (docs/guides/backup-security.md).
#pragma once

#include <array>
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "base/bytes.h"
#include "base/errors.h"

namespace sluice::backup {

struct Key {
  using Secret = std::array<std::byte, 32>;
  Secret secret{};

  /// HKDF-SHA256 (RFC 5869) of the secret.
  Secret derive(ByteView salt, std::string_view purpose) const;
  /// Names the key in objects and messages, and reveals nothing about it.
  std::uint64_t id() const;
};

/// The first key encrypts, and all of them decrypt. Empty for a backup without encryption.
using Keys = std::vector<Key>;

/// Returns no keys for an empty `path`. Errc::invalid_argument if the file is unreadable, is malformed or has
/// no key.
Result<Keys> read_key_file(const std::string& path);

enum class KeyFile { create, extend };
/// Puts a new key first in the file, durably, and returns its ID. A new file gets mode 0600.
Result<std::uint64_t> generate_key(const std::string& path, KeyFile mode);

}  // namespace sluice::backup
