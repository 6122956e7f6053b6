// Reads the content of ordinary files from the packs of a backup. Small files that lie together take one
// request.
#pragma once

#include "backup/archive/tree.h"
#include "base/mutex.h"
#include "storage/tree/content/content.h"

namespace sluice::backup {

/// Thread-safe. The functions block on the store. Errc::corrupt if a pack is missing or too short.
class PackReader {
 public:
  /// The arguments outlive it.
  PackReader(ObjectStore& store, const Tree& tree) : store_(store), tree_(tree) {}

  /// Calls `work` with each index of `files`, in parallel and in the order of the packs. Meanwhile the reads
  /// of those files share requests. Call it at most once.
  Result<void> for_each(const std::vector<storage::FileVersion>& files,
                        FunctionRef<Result<void>(std::size_t)> work);
  /// Calls `visit` with the pieces of `range` of `file`, in order, without checking its digest. It skips
  /// holes.
  Result<void> read(const storage::FileVersion& file, storage::ByteRange range, storage::DataVisitor visit);
  /// The same for the whole file. Errc::corrupt, after the last call, if it does not match its digest.
  Result<void> read_verified(const storage::FileVersion& file, storage::DataVisitor visit);

 private:
  /// A range of a pack with several short extents. The first read loads it, and the last one frees it.
  struct Span {
    std::uint64_t end = 0;
    Mutex mutex{"PackReader.span"};
    std::size_t unread GUARDED_BY(mutex) = 0;      ///< extents
    std::optional<Bytes> bytes GUARDED_BY(mutex);  ///< empty if they cannot be had
  };

  Result<void> read_extent(const Extent& extent, Bytes& out);
  /// Returns false if no span has the piece.
  Result<bool> read_shared(const PackId& pack, std::uint64_t offset, ByteSpan out);

  ObjectStore& store_;
  const Tree& tree_;
  std::map<std::pair<PackId, std::uint64_t>, Span> spans_;  ///< by their beginning; constant during the reads
  std::atomic<std::uint64_t> loaded_bytes_{0};
};

/// Reads each content of `tree` once that uses a pack for which `reads` is true. Returns the damaged ones,
/// each with an error that names a file.
Result<std::map<storage::Digest, Error>> find_damaged_files(ObjectStore& store, const Tree& tree,
                                                            FunctionRef<bool(const PackId&)> reads,
                                                            FunctionRef<bool()> cancelled);

}  // namespace sluice::backup
