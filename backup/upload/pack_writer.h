#pragma once

#include "backup/archive/tree.h"
#include "storage/tree/content/file_table.h"

namespace sluice::backup {

/// Uploads the content of ordinary files, many of them in one pack. Not thread-safe.
class PackWriter {
 public:
  /// Adds each content to `stored` once its packs are in the store.
  PackWriter(ObjectStore& remote, storage::FileTable& files, std::uint64_t generation, std::int64_t now_ms,
             Contents& stored)
      : remote_(remote), files_(files), generation_(generation), now_ms_(now_ms), stored_(stored) {}

  /// True if add() has been called for `digest`, and finish() has not.
  bool is_pending(const storage::Digest& digest) const { return pending_.contains(digest); }
  /// Stores the file of `entry`. `known` are extents that have its beginning. The bytes of those without a
  /// pack are uploaded again. Errc::not_found if this node cannot read the file; the writer is then still
  /// usable.
  Result<void> add(const storage::ManifestEntry& entry, const std::vector<Extent>& known);
  Result<void> finish();

 private:
  Result<void> upload(const storage::ContentPtr& content, std::uint64_t offset, std::uint64_t end,
                      std::vector<Extent>& extents);

  ObjectStore& remote_;
  storage::FileTable& files_;
  const std::uint64_t generation_;
  const std::int64_t now_ms_;
  Contents& stored_;
  Contents pending_;
  std::unique_ptr<ObjectWriter> writer_;  ///< of pack_
  PackId pack_;
  std::uint64_t pack_bytes_ = 0;
};

}  // namespace sluice::backup
