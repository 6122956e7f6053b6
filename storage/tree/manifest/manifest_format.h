// Manifest updates and their encoding, which is the same on disk and on the wire (docs/internals/formats.md).
#pragma once

#include <array>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "base/bytes.h"
#include "base/errors.h"
#include "storage/tree/manifest/manifest_version.h"
#include "storage/types/database_state.h"

namespace sluice::storage {

inline constexpr std::size_t kMaxManifestPath = 4095;         ///< bytes of a path or a link target
inline constexpr std::size_t kMaxManifestBytes = 256u << 20;  ///< of an encoded update

enum class EntryType : std::uint8_t { absent, database, directory, symlink, file };

/// The mode bits that are replicated. A peer cannot create set-user-ID files.
constexpr std::uint32_t replicated_mode_bits(EntryType type) {
  return type == EntryType::directory ? 03777u : 0777u;
}

/// SHA-256 (FIPS 180-4). See storage/tree/content/hasher.h.
using Digest = std::array<std::byte, 32>;
/// A file is hashed in *groups* of this size.
inline constexpr std::uint64_t kGroupBytes = 8u << 20;
/// By the index of the group. Groups of nothing but zeros are left out.
using GroupDigests = std::map<std::uint64_t, Digest>;

/// One published state of an ordinary file (decisions 0030 and 0045).
struct FileVersion {
  /// The primary may never have had the version. Its entry differs from every entry of the primary.
  static constexpr std::uint64_t kUnconfirmed = 0;

  std::uint64_t id = 0;  ///< random; a file keeps it through writes and renames, and its hard links share it
  std::uint64_t size = 0;
  Digest digest{};
  std::int64_t modified_ns = 0;  ///< since 1970
  /// The manifest's sequence number when it first listed this content under this id, or kUnconfirmed.
  std::uint64_t sequence = kUnconfirmed;
  std::int64_t published_ms = 0;  ///< the primary's time at `sequence`
  bool is_open = false;           ///< a program was still writing the file
  /// This content did not come through a mount. It may be damage, so other nodes save the version before it.
  bool is_found = false;
  /// Set if the file has several groups. `digest` covers them, so they are not compared.
  std::shared_ptr<const GroupDigests> groups{};
  /// The node whose clients have written this content. The bytes cannot show that, because two nodes can
  /// modify one version in the same way, as two counters do. Zero if unknown, as in a backup.
  NodeId author{};

  bool has_same_content(const FileVersion& other) const {
    return size == other.size && digest == other.digest;
  }
  /// True if no primary is known to have had this version.
  bool is_unconfirmed() const { return sequence == kUnconfirmed; }
  /// Names the content in a request. Only the whole digest proves it.
  std::uint64_t tag() const { return load_be<std::uint64_t>(digest.data()); }
  /// Names the version on which a modification builds. Another node's equal one has another tag.
  std::uint64_t base_tag() const { return tag() ^ author.value(); }
  std::uint64_t group_count() const { return (size + kGroupBytes - 1) / kGroupBytes; }
  /// Groups with equal keys have equal content. The key of a group beyond the end is zero.
  Digest group_key(std::uint64_t index) const;
  bool operator==(const FileVersion& other) const {
    return id == other.id && has_same_content(other) && modified_ns == other.modified_ns &&
           sequence == other.sequence && published_ms == other.published_ms && is_open == other.is_open &&
           is_found == other.is_found && author == other.author;
  }
};

/// Where a database's log stood when the primary listed the name. Zero if the name has had no earlier
/// content.
struct ListedAt {
  Epoch epoch{};
  Txid txid{};

  /// True if `copy` may hold an earlier database of the name, which the entry does not describe (I13). A copy
  /// from an earlier epoch can have a higher TXID, because a failover may have discarded its last change
  /// sets.
  bool is_after(const DatabaseState& copy) const { return copy.epoch < epoch || copy.pos.txid < txid; }
  bool operator==(const ListedAt&) const = default;
};

class Content;

struct ManifestEntry {
  EntryType type = EntryType::absent;
  std::uint32_t uid = 0;
  std::uint32_t gid = 0;
  std::uint32_t mode = 0;
  std::string target{};  ///< of a symbolic link
  FileVersion file{};    ///< of an ordinary file
  /// The bytes of `file` on this node, or nullptr. They stay readable for as long as a copy of the entry
  /// exists (storage/tree/content/content.h). Neither encoded nor compared.
  std::shared_ptr<Content> content{};
  /// The extended attributes of an ordinary file or a directory (extended_attributes.h).
  std::string attributes{};
  ListedAt listed_at{};  ///< of a database; zero in a former entry

  bool is_file() const { return type == EntryType::file; }
  bool operator==(const ManifestEntry& other) const {
    return type == other.type && uid == other.uid && gid == other.gid && mode == other.mode &&
           target == other.target && file == other.file && attributes == other.attributes &&
           listed_at == other.listed_at;
  }
};

/// By path relative to the mount; "" is the root. A directory sorts before its content.
using ManifestEntries = std::map<std::string, ManifestEntry>;

/// The rename of one database (decision 0024). It ties two change logs together: the change set after `last`
/// deletes `from`, and the log of `to` restarts with the same content at `first`.
///
/// I17: no node and no backup goes beyond `last` in `from` before it has reached `first` in `to`.
struct Rename {
  std::uint64_t sequence = 0;  ///< of the manifest; the databases of one directory share it
  std::string from{};          ///< empty on a partial replica that does not get the source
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

/// The rename of a directory without databases. Everything at or below `from` replaces what was at or below
/// `to`. Neither path is below the other.
struct DirectoryMove {
  std::string from;
  std::string to;
  bool operator==(const DirectoryMove&) const = default;
};
using DirectoryMoves = std::vector<DirectoryMove>;  ///< oldest first

struct ManifestUpdate {
  ManifestVersion version{};
  bool complete = false;  ///< unlisted paths are absent; otherwise they are unchanged
  ManifestEntries entries{};
  Renames renames{};  ///< all of them if `complete`; otherwise the new ones
  /// The last entries of databases that were deleted, replaced or renamed, and of the directories above them.
  /// Each key is "UID/PATH", or "UID" for the root, with the database's owner, so that another user's reuse
  /// of a name replaces no entry. A failover can undo such a change (I13). All recent ones if `complete`;
  /// otherwise the new ones.
  ManifestEntries former{};
  DirectoryMoves moves{};  ///< they take effect before `entries`; none if `complete`
  bool operator==(const ManifestUpdate&) const = default;
};

/// A key of ManifestUpdate::former.
inline std::string former_key(std::uint32_t uid, const std::string& path) {
  return path.empty() ? std::to_string(uid) : std::to_string(uid) + "/" + path;
}
/// The path in the key of a former database.
inline std::string former_path(const std::string& key) {
  return key.substr(key.find('/') + 1);
}

/// True if a database or a directory with the rights `now` may let a user read what `before` has hidden.
bool may_grant_more(const ManifestEntry& now, const ManifestEntry& before);

/// Appends the index and the digest of each group.
void encode_group_digests(const GroupDigests& groups, Bytes& out);
void encode_file_version(const FileVersion& version, Bytes& out);
/// Decodes the first version of the untrusted `input`, and advances `input` past it. Errc::corrupt.
Result<FileVersion> decode_file_version(ByteView& input);
void encode_manifest_entry(const std::string& path, const ManifestEntry& entry, Bytes& out);
std::size_t encoded_entry_bytes(const std::string& path, const ManifestEntry& entry);
Bytes encode_manifest_update(const ManifestUpdate& update);
/// Decodes the first update of the untrusted `input` and advances `input` past it. Errc::corrupt if it is
/// truncated or damaged, or has an invalid entry, such as a path that leaves the mount.
Result<ManifestUpdate> decode_manifest_update(ByteView& input);

/// True for a relative path of 1 to kMaxManifestPath bytes without empty, "." or ".." components.
bool is_path_in_mount(const std::string& path);
/// True if `path` is `directory` or lies below it. `directory` is not the root.
inline bool is_at_or_below(const std::string& path, const std::string& directory) {
  return path.starts_with(directory) && (path.size() == directory.size() || path[directory.size()] == '/');
}
/// Stands in for std::ranges::subrange, which clang-tidy 14 cannot compile.
template <class Iterator>
struct IteratorRange {
  Iterator first, last;
  Iterator begin() const { return first; }
  Iterator end() const { return last; }
  bool empty() const { return first == last; }
};
/// The elements of a map by path that lie below `directory`, which is not the root.
template <class Map>
auto range_below(Map& paths, const std::string& directory) -> IteratorRange<decltype(paths.begin())> {
  return {paths.lower_bound(directory + '/'), paths.lower_bound(directory + '0')};  // '/' + 1
}
/// The directory that contains `path`. The root is its own parent.
std::string manifest_parent(const std::string& path);
/// From the parent of `path` up to the root.
std::vector<std::string> directories_above(std::string path);

}  // namespace sluice::storage
