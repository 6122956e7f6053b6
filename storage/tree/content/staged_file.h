#pragma once

#include <set>

#include "storage/tree/content/file_table.h"

namespace sluice::storage {

/// Receives one version from another node or from a backup, outside the backing tree. It needs only the
/// ranges that differ from a base, which is another version on this node. The file stays on disk until
/// finish() or discard(), so that a later transfer can use its blocks. Not thread-safe; the functions block
/// on the disk.
class StagedFile {
 public:
  /// `path` is absolute. Without the content of `base`, the bytes that are not received are zeros.
  StagedFile(FileTable& table, FileSystem& fs, std::string path, FileVersion version, Revision base = {});

  const std::string& path() const { return path_; }
  const FileVersion& version() const { return version_; }
  const FileVersion& base() const { return base_.version; }
  /// Call first. Errc::corrupt if the version's digests contradict each other.
  Result<void> open();
  /// Compares one group with the base, and with what an earlier transfer has left. `blocks` are its untrusted
  /// digests. Returns the ranges that write() must bring. Errc::corrupt if they are not the version's
  /// digests.
  Result<std::vector<ByteRange>> plan_group(std::uint64_t index, const BlockDigests& blocks);
  /// Makes `range` zeros, unless write() follows for it.
  Result<void> clear(ByteRange range);
  /// Takes a whole group from what an earlier transfer has left, if that is right.
  bool reuse_group(std::uint64_t index);
  Result<void> write(std::uint64_t offset, ByteView bytes);
  /// Errc::corrupt unless the group has the version's content.
  Result<void> check_group(std::uint64_t index);
  /// The same for the remaining groups. Closes the file.
  Result<void> check();
  /// True if the file itself will go into the backing tree, and must be synced before finish().
  bool is_whole() const { return base_.content == nullptr; }
  /// Call after check(). path() is unused afterwards.
  ContentPtr finish();
  void discard();

 private:
  Result<BlockDigests> hash_leftover_blocks(std::uint64_t index);

  FileTable& table_;
  FileSystem& fs_;
  const std::string path_;
  const FileVersion version_;
  const Revision base_;
  UniqueFd file_;
  bool is_resumed_ = false;  ///< the file had bytes before open()
  ByteRanges own_;           ///< the ranges in which the file replaces the base
  std::set<std::uint64_t> unchecked_;
};

}  // namespace sluice::storage
