#pragma once

#include <cstdint>
#include <vector>

#include "storage/wal/live_index.h"

namespace sluice::storage {

/// Finds a page's last frame in constant time. The wal-index has one hash table per 4096 frames, so reading
/// every page through it takes quadratic time. Uses 4 bytes per page for a long WAL. Not thread-safe.
class FrameMap {
 public:
  /// Returns 0 if the WAL lacks the page. `header` is the published one, and `pgno` is within its page count.
  std::uint32_t find(const LiveIndex& index, const sqlite::WalIndexHeader& header, Pgno pgno);

 private:
  sqlite::Salts salts_{};
  std::uint32_t scanned_ = 0;                 ///< frames
  std::uint32_t first_omitted_ = UINT32_MAX;  ///< the lowest page that was beyond the end of the database
  std::vector<std::uint32_t> frames_;         ///< by page number
};

}  // namespace sluice::storage
