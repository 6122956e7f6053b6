#pragma once

#include <cstdint>
#include <optional>
#include <unordered_map>

#include "base/os.h"
#include "storage/capture/shm_view.h"

namespace sluice::storage {

/// Maps each page to its newest captured WAL frame. Built on demand. Not thread-safe.
class WalOverlay {
 public:
  void clear();
  /// Extends the map to frames 1…`upto`. Page numbers come from `live` if it is given, otherwise from `wal`.
  Result<void> extend(const File& wal, std::uint32_t page_size, std::uint32_t upto, const ShmView* live);
  std::optional<std::uint32_t> frame_of(Pgno pgno) const;
  const std::unordered_map<std::uint32_t, std::uint32_t>& pages() const { return frame_of_; }

 private:
  std::unordered_map<std::uint32_t, std::uint32_t> frame_of_;
  std::uint32_t upto_ = 0;
};

}  // namespace sluice::storage
