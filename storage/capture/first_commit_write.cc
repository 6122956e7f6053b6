#include "storage/capture/first_commit_write.h"

#include "storage/sqlite/database_format.h"

namespace sluice::storage {
namespace {

/// True if page 1 is a leaf without cells. The database then has no tables, so no other page has data.
bool has_empty_schema(ByteView page) {
  constexpr std::size_t kTypeAt = 100;
  constexpr std::size_t kCellCountAt = 103;
  constexpr std::byte kTableLeaf{13};
  return page[kTypeAt] == kTableLeaf && all_zero(page.subspan(kCellCountAt, 2));
}

}  // namespace

// A commit writes ascending pages from page 1. Only cache spills precede it, and they never include page 1.
// The write that first reaches the size in page 1 is therefore the last. If a spill has already reached that
// size, the commit need not write the last page again, and nothing shows its end.
FirstCommitWrite judge_first_commit_write(std::uint64_t offset, ByteView data, ByteView head,
                                          std::uint64_t file_bytes) {
  const ByteView header = offset == 0 ? data : head;
  // No database is shorter than this, and a copy may write its header in pieces.
  if (header.size() < sqlite::kHeadSize && offset + data.size() < sqlite::kHeadSize)
    return FirstCommitWrite::proceed;
  if (offset != 0 && all_zero(head)) return FirstCommitWrite::proceed;
  const auto format = sqlite::describe_database(header, header.size(), 0);
  if (format.has_error()) return FirstCommitWrite::refuse;
  // The count is 0 if the header is encrypted, or if Turso or SQLite before 3.7.0 has written it.
  if (format->claimed_pages == 0) {
    const bool is_only_page = offset == 0 && file_bytes == 0 && data.size() == format->page_size;
    return is_only_page && has_empty_schema(data) ? FirstCommitWrite::commit : FirstCommitWrite::refuse;
  }
  const std::uint64_t claimed_bytes = std::uint64_t{format->claimed_pages} * format->page_size;
  if (offset + data.size() >= claimed_bytes && (offset == 0 || file_bytes < claimed_bytes))
    return FirstCommitWrite::commit;
  return file_bytes < claimed_bytes ? FirstCommitWrite::proceed : FirstCommitWrite::refuse;
}

}  // namespace sluice::storage
