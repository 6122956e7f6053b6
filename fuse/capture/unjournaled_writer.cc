#include "fuse/capture/unjournaled_writer.h"

#include "storage/sqlite/database_format.h"

namespace sluice::fuse {

// A commit writes ascending pages from page 1, so a lower offset belongs to the next transaction.
bool UnjournaledWriter::starts_later_transaction(const Op& write) {
  if (!uses_locks_) return false;
  if (write.offset < written_bytes_) return true;
  if (write.offset == 0 || written_bytes_ != 0) written_bytes_ = write.offset + write.data.size();
  return false;
}

bool UnjournaledWriter::may_bound_first_commit(const Op& write) const {
  return write.offset == 0 || write.offset + write.data.size() == claimed_bytes_;
}

bool UnjournaledWriter::completes_first_commit(const Op& write) {
  if (write.offset == 0) {
    const auto described = sqlite::describe_database(write.data, write.data.size(), 0);
    const sqlite::DatabaseFormat format = described.has_value() ? *described : sqlite::DatabaseFormat();
    // Without POSIX locks, SQLite differs from a copying program only in writing one page at a time.
    if (!uses_locks_ && write.data.size() != format.page_size) return false;
    first_commit_ = FirstCommit::writing;
    // A copied file can be longer than its header claims.
    if (uses_locks_) claimed_bytes_ = std::uint64_t{format.claimed_pages} * format.page_size;
  }
  return write.offset + write.data.size() == claimed_bytes_;
}

void UnjournaledWriter::end_first_commit(bool acknowledged) {
  first_commit_ = acknowledged ? FirstCommit::none : FirstCommit::refused;
}

}  // namespace sluice::fuse
