#pragma once

#include <memory>
#include <vector>

#include "backup/restore/restore_plan.h"
#include "base/mutex.h"

namespace sluice::backup {

/// Reads a restore point like a file. Fetches the page indexes at the first read, and then only the requested
/// pages. Each page is verified against its own checksum, which Litestream's block form lacks. Thread-safe.
class PageReader {
 public:
  PageReader(Archive archive, RestorePlan plan) : archive_(std::move(archive)), plan_(std::move(plan)) {}

  /// Returns the bytes from `offset` on; fewer than `size` only at the end of the database. Fails once
  /// compaction or retention has removed the restore point.
  Result<Bytes> read(std::uint64_t offset, std::size_t size) EXCLUDES(mutex_);

 private:
  struct Layer {
    Object object;
    ltx::Source source;
    std::vector<ltx::IndexEntry> index;  ///< empty if the object is superseded
  };
  using Layers = std::shared_ptr<const std::vector<Layer>>;  ///< newest first

  Result<Layer> load_layer(const Object& object) const;
  /// Plans again if the current layers are `stale`.
  Result<Layers> layers(const Layers& stale) EXCLUDES(mutex_);
  Result<void> read_pages(const std::vector<Layer>& layers, Pgno first, ByteSpan out) const;

  const Archive archive_;
  const RestorePlan plan_;
  Mutex mutex_{"PageReader"};  ///< held while the layers are loaded
  Layers layers_ GUARDED_BY(mutex_);
};

}  // namespace sluice::backup
