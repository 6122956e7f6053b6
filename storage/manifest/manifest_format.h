// Manifest updates and their encoding, which is the same on disk and on the wire (docs/internals/formats.md).
#pragma once

#include <map>
#include <string>

#include "base/bytes.h"
#include "base/errors.h"
#include "storage/manifest/manifest_version.h"

namespace sluice::storage {

inline constexpr std::size_t kMaxManifestPath = 4095;         ///< bytes of a path or a link target
inline constexpr std::size_t kMaxManifestBytes = 256u << 20;  ///< of an encoded update

enum class EntryType : std::uint8_t { absent, database, directory, symlink };

/// The mode bits that are replicated. A peer cannot create set-user-ID files.
constexpr std::uint32_t replicated_mode_bits(EntryType type) {
  return type == EntryType::directory ? 03777u : 0777u;
}

struct ManifestEntry {
  EntryType type = EntryType::absent;
  std::uint32_t uid = 0;
  std::uint32_t gid = 0;
  std::uint32_t mode = 0;
  std::string target{};  ///< of a symbolic link
  bool operator==(const ManifestEntry&) const = default;
};

/// By path relative to the mount; "" is the root. A directory sorts before its content.
using ManifestEntries = std::map<std::string, ManifestEntry>;

struct ManifestUpdate {
  ManifestVersion version{};
  bool complete = false;  ///< unlisted paths are absent; otherwise they are unchanged
  ManifestEntries entries{};
  bool operator==(const ManifestUpdate&) const = default;
};

std::size_t encoded_entry_bytes(const std::string& path, const ManifestEntry& entry);
Bytes encode_manifest_update(const ManifestUpdate& update);
/// Decodes the first update of the untrusted `input` and advances `input` past it. Errc::corrupt if it is
/// truncated or damaged, or has an invalid entry, such as a path that leaves the mount.
Result<ManifestUpdate> decode_manifest_update(ByteView& input);

/// The directory that contains `path`. The root is its own parent.
std::string manifest_parent(const std::string& path);

}  // namespace sluice::storage
