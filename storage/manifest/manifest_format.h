// Manifest updates and their encoding, which is the same on disk and on the wire (docs/internals/formats.md).
#pragma once

#include <map>
#include <string>
#include <vector>

#include "base/bytes.h"
#include "base/errors.h"
#include "storage/manifest/manifest_version.h"
#include "storage/types/database_state.h"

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

/// The rename of one database (decision 0024). It ties two change logs together: the change set after `last`
/// deletes `from`, and the log of `to` restarts with the same content at `first`.
///
/// I17: no node and no backup goes beyond `last` in `from` before it has reached `first` in `to`.
struct Rename {
  std::uint64_t sequence = 0;  ///< of the manifest; the databases of one directory share it
  std::string from{};
  Txid last{};
  std::string to{};
  DatabaseState first{};

  /// The position that `from` had before the rename.
  Pos source() const { return {last, first.pos.checksum}; }
  /// The state of `from` after the rename.
  DatabaseState deletion() const {
    return {{last.next()}, first.epoch, first.page_size, 0, first.timestamp_ms, first.identity};
  }
  /// True if a copy of `to` in this state includes the rename. A copy from an earlier epoch can have a higher
  /// TXID, because a failover may have discarded its last change sets.
  bool is_included_in(const DatabaseState& copy) const {
    return copy.epoch >= first.epoch && copy.pos.txid >= first.pos.txid;
  }
  bool operator==(const Rename&) const = default;
};
using Renames = std::vector<Rename>;  ///< oldest first

struct ManifestUpdate {
  ManifestVersion version{};
  bool complete = false;  ///< unlisted paths are absent; otherwise they are unchanged
  ManifestEntries entries{};
  Renames renames{};  ///< all of them if `complete`; otherwise the new ones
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
