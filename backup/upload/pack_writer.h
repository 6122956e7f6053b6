#pragma once

#include "backup/archive/tree.h"
#include "storage/tree/content/block_index.h"

namespace sluice::backup {

/// Uploads the content of ordinary files, many of them in one pack. Not thread-safe.
class PackWriter {
 public:
  /// Adds each content to `stored` once its packs are in the store. The references outlive it.
  PackWriter(ObjectStore& remote, storage::BlockIndex& blocks, std::uint64_t generation, std::int64_t now_ms,
             Contents& stored, const std::function<bool()>& cancelled)
      : remote_(remote),
        blocks_(blocks),
        generation_(generation),
        now_ms_(now_ms),
        stored_(stored),
        cancelled_(cancelled) {}

  /// True if add() has been called for `digest`, and finish() has not.
  bool is_pending(const storage::Digest& digest) const { return pending_.contains(digest); }
  /// Uploads the `ranges` of `file`, after comparing them with its digests. `known` has its other bytes.
  /// Errc::not_found if this node cannot read the file; the writer is then still usable.
  Result<void> add(const storage::Revision& file, const storage::ByteRanges& ranges, const Extents& known);
  Result<void> finish();

 private:
  Result<void> write(std::uint64_t position, ByteView bytes, Extents& extents);

  ObjectStore& remote_;
  storage::BlockIndex& blocks_;
  const std::uint64_t generation_;
  const std::int64_t now_ms_;
  Contents& stored_;
  const std::function<bool()>& cancelled_;
  Contents pending_;
  std::unique_ptr<ObjectWriter> writer_;  ///< of pack_
  PackId pack_;
  std::uint64_t pack_bytes_ = 0;
};

}  // namespace sluice::backup
