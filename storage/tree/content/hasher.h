// The digest of an ordinary file is the root of a hash tree with three levels, so that a change costs the
// hashing of its own blocks only (decision 0045):
//
//   block   32 KiB       SHA-256 of its bytes
//   group   256 blocks   SHA-256 of their digests
//   file    its groups   SHA-256 of its size, and of the index and digest of each group that has data
//
// Blocks and groups are hashed without their trailing zero bytes, and the digest of nothing but zeros is
// zero. A hole therefore needs no hashing, and neither does the extension of a file.
#pragma once

#include <vector>

#include "storage/tree/content/byte_ranges.h"
#include "storage/tree/manifest/manifest_format.h"

namespace sluice::storage {

inline constexpr std::uint64_t kBlockBytes = 32u << 10;
inline constexpr std::size_t kGroupBlocks = kGroupBytes / kBlockBytes;

/// The digests of a group's blocks. Those beyond its end are zero.
struct BlockDigests {
  std::vector<Digest> digests{};

  Digest at(std::size_t block) const { return block < digests.size() ? digests[block] : Digest{}; }
  void set(std::size_t block, const Digest& digest);
  ByteView bytes() const { return std::as_bytes(std::span(digests)); }
  Digest group_digest() const;
};

inline Error digest_mismatch() {
  return make_error(Errc::corrupt, "its content does not match its digest");
}

Digest block_digest(ByteView bytes);
/// The bytes of the group `index` in a file of `size` bytes.
inline ByteRange group_range(std::uint64_t index, std::uint64_t size) {
  return {index * kGroupBytes, std::min(size, (index + 1) * kGroupBytes)};
}
/// Sets FileVersion::digest and FileVersion::groups. The size must be set.
void set_digests(FileVersion& version, GroupDigests groups);
/// Returns `version` with a digest that no content has.
FileVersion with_unknown_content(FileVersion version);
/// True if the digest of `version` is that of its groups. It always is if it has only one group.
bool has_valid_groups(const FileVersion& version);
/// True if `blocks` are the digests of the group `index` of `version`.
bool is_group_of(const FileVersion& version, std::uint64_t index, const BlockDigests& blocks);

/// Hashes a file's data piece by piece. Not thread-safe.
class Hasher {
 public:
  /// Offsets must ascend. The bytes that no call covers are zeros.
  void update(std::uint64_t offset, ByteView bytes);
  /// The digests of the blocks, if all pieces were in one group. Ends the hashing.
  BlockDigests finish_group();
  /// The digest of a file of `size` bytes. Ends the hashing.
  Digest finish(std::uint64_t size);

 private:
  void end_block();
  void end_group();

  GroupDigests groups_;
  BlockDigests blocks_;      ///< of the group of block_
  std::uint64_t block_ = 0;  ///< its index in the file
  Bytes partial_;            ///< the beginning of block_
};

}  // namespace sluice::storage
