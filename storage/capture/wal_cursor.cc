#include "storage/capture/wal_cursor.h"

namespace sluice::storage {

void WalCursor::reset(const sqlite::WalPosition& position) {
  has_header_ = false;
  position_ = position;
  previous_.reset();
  first_unsalted_ = 0;
  overlay_.clear();
}

void WalCursor::set_header(const sqlite::WalHeader& header) {
  header_ = header;
  has_header_ = true;
}

// The old generation has nothing left to read: by I1, SQLite restarts a WAL only after all of it is captured.
void WalCursor::follow(const sqlite::WalHeader& header) {
  overlay_.clear();
  checksum_gap_ = false;
  set_header(header);
  if (header.salts == position_.salts && position_.frame != 0) return;  // after reset()
  if (previous_ && previous_->salts == header.salts) {
    // A client died between publishing a WAL restart and writing the new header, and recovery undid it.
    counters_.generations_back.fetch_add(1, std::memory_order_relaxed);
    std::swap(*previous_, position_);
  } else {
    counters_.generations.fetch_add(1, std::memory_order_relaxed);
    if (position_.frame != 0) previous_ = position_;
    position_ = {header.salts, 0, header.checksum};
  }
}

}  // namespace sluice::storage
