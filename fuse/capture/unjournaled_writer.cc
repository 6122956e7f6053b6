#include "fuse/capture/unjournaled_writer.h"

#include <algorithm>

#include "storage/capture/cipher_page_sizes.h"

namespace sluice::fuse {

// Without a journal, no file operation marks the end of a commit, so its last write could return before the
// quorum has it. A commit writes ascending pages from page 1. Only cache spills precede it, and they never
// include page 1. The write that reaches the size in page 1 is therefore the last, and waits. Later commits
// are refused.
UnjournaledWriter::Verdict UnjournaledWriter::judge(const Op& write, const storage::FileHead& file,
                                                    std::uint32_t cipher_page_size) {
  if (all_zero(file.bytes())) {
    first_commit_ = FirstCommit::none;
    claimed_bytes_ = 0;
    return write.offset == 0 ? judge_first_page(write, file.file_size, cipher_page_size) : Verdict::proceed;
  }
  if (write.offset == 0 && valid_page_size(static_cast<std::uint32_t>(write.data.size())))
    return Verdict::refuse;
  if (first_commit_ != FirstCommit::writing)
    return uses_locks_ || claimed_bytes_ != 0 ? Verdict::refuse : Verdict::proceed;
  return write.offset + write.data.size() == claimed_bytes_ ? Verdict::commit : Verdict::proceed;
}

UnjournaledWriter::Verdict UnjournaledWriter::judge_first_page(const Op& write, std::uint64_t file_bytes,
                                                               std::uint32_t cipher_page_size) {
  const auto size = static_cast<std::uint32_t>(write.data.size());
  if (cipher_page_size == 0 && size < storage::CipherPageSizes::kCopyBufferBytes) cipher_page_size = size;
  const auto described = sqlite::describe_database(write.data, size, cipher_page_size);
  const sqlite::DatabaseFormat format = described.has_value() ? *described : sqlite::DatabaseFormat();
  // Without POSIX locks, SQLite differs from a copying program only in writing one page at a time.
  if (!uses_locks_ && size != format.page_size) return Verdict::proceed;
  if (described.has_error() || format.encrypted) return Verdict::refuse;
  const std::uint64_t claimed = std::uint64_t{std::max(format.claimed_pages, 1u)} * format.page_size;
  // The commit does not write the last page again if a cache spill has written it.
  if (claimed != size && file_bytes >= claimed) return Verdict::refuse;
  first_commit_ = FirstCommit::writing;
  claimed_bytes_ = claimed;
  return claimed == size ? Verdict::commit : Verdict::proceed;
}

bool UnjournaledWriter::may_bound_first_commit(const Op& write) const {
  return write.offset == 0 || write.offset + write.data.size() == claimed_bytes_;
}

// No transaction consists only of pages beyond the end of the database.
bool UnjournaledWriter::extends_copy(const Op& write, std::uint64_t database_bytes) const {
  return !uses_locks_ && claimed_bytes_ != 0 && write.offset >= database_bytes;
}

void UnjournaledWriter::end_first_commit(bool acknowledged) {
  first_commit_ = acknowledged ? FirstCommit::none : FirstCommit::refused;
}

}  // namespace sluice::fuse
