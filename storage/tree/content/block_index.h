// Finds the digests of the blocks of ordinary files, and with them the ranges in which two versions differ.
#pragma once

#include <list>

#include "storage/tree/content/content.h"
#include "storage/tree/content/hasher.h"

namespace sluice::storage {

/// A version with its bytes. `content` is nullptr if this node lacks them.
struct Revision {
  FileVersion version{};
  ContentPtr content{};
};

/// The ranges of the group `index` in which `blocks` differ from `base`, up to `size`.
std::vector<ByteRange> differing_blocks(std::uint64_t index, const BlockDigests& blocks,
                                        const BlockDigests& base, std::uint64_t size);
/// The groups in which `version` may differ from `base`, in order. It takes a `base` without content for
/// zeros.
std::vector<std::uint64_t> differing_groups(const FileVersion& version, const FileVersion& base);
/// Hashes the first `size` bytes of `content`. `on_piece` receives the size of each piece, and can end the
/// call.
Result<Digest> hash_content(const Content& content, std::uint64_t size,
                            FunctionRef<Result<void>(std::size_t)> on_piece);
/// True if the first bytes of `content`, which it hashes, are those of `version`.
bool begins_with(const ContentPtr& content, const FileVersion& version);

/// Remembers the block digests of recently used groups. A miss costs the hashing of one group, so nothing is
/// stored on disk. Thread-safe; the functions block on the disk.
class BlockIndex {
 public:
  /// The digests of the blocks of one group. Errc::corrupt if the bytes do not match the version's digest.
  Result<BlockDigests> blocks_of(const Revision& file, std::uint64_t index) EXCLUDES(mutex_);
  /// The same for the bytes of `content`, which differ from `base` only within `changed`. It hashes only
  /// those blocks. It sets `is_base_damaged` if it finds that `base` does not match its digest.
  Result<BlockDigests> rehash(const Content& content, std::uint64_t index, const Revision& base,
                              const ByteRanges& changed, bool& is_base_damaged);
  /// Call with the result of rehash(), once the version is known.
  void remember(const FileVersion& version, std::uint64_t index, BlockDigests blocks) EXCLUDES(mutex_);
  /// Sets the digests of `version` from `content`, as with rehash().
  Result<void> hash(FileVersion& version, const Content& content, const Revision& base, ByteRanges changed,
                    bool& is_base_damaged);

  /// The ranges in which `file` differs from `base`. A group of `base` whose blocks are unknown differs as a
  /// whole.
  Result<ByteRanges> difference(const Revision& file, const Revision& base);
  /// Calls `visit` with the blocks of `range` that are not all zeros, after comparing each with its digest.
  /// Errc::corrupt.
  Result<void> read_verified(const Revision& file, ByteRange range, DataVisitor visit);

 private:
  using Entries = std::list<std::pair<Digest, BlockDigests>>;

  Mutex mutex_{"BlockIndex"};
  Entries entries_ GUARDED_BY(mutex_);  ///< the most recently used first, with FileVersion::group_key()
  std::map<Digest, Entries::iterator> by_key_ GUARDED_BY(mutex_);
  std::size_t bytes_ GUARDED_BY(mutex_) = 0;
};

}  // namespace sluice::storage
