#include "storage/wal/frame_map.h"

#include <algorithm>

namespace sluice::storage {

std::uint32_t FrameMap::find(const LiveIndex& index, const sqlite::WalIndexHeader& header, Pgno pgno) {
  constexpr std::uint32_t kShortWalFrames = 32 * 1024;
  if (header.salts != salts_ || header.mx_frame < scanned_ || header.page_count >= first_omitted_)
    *this = FrameMap();
  salts_ = header.salts;
  if (header.mx_frame <= kShortWalFrames) return index.find(pgno, header.mx_frame);
  if (frames_.size() <= header.page_count) frames_.resize(std::size_t{header.page_count} + 1);
  while (scanned_ < header.mx_frame) {
    const std::uint32_t page = index.page_of(++scanned_);
    if (page < frames_.size()) {
      frames_[page] = scanned_;
    } else {
      first_omitted_ = std::min(first_omitted_, page);
    }
  }
  return frames_[pgno.value()];
}

}  // namespace sluice::storage
