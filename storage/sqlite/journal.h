// SQLite's rollback journal (https://sqlite.org/fileformat2.html, section 3; pager.c readJournalHdr,
// pager_playback, readSuperJournal).
#pragma once

#include <optional>
#include <string>

#include "base/function_ref.h"
#include "base/os.h"
#include "storage/types/ids.h"

namespace sluice::sqlite {

inline constexpr std::size_t kJournalHeaderSize = 28;
/// The page count in a header that was never synced.
inline constexpr std::uint32_t kJournalCountUnsynced = 0xffffffff;

struct JournalHeader {
  std::uint32_t record_count = 0;  ///< kJournalCountUnsynced: as many as the file holds
  std::uint32_t nonce = 0;
  std::uint32_t original_pages = 0;  ///< database size before the transaction
  std::uint32_t sector_size = 0;
  std::uint32_t page_size = 0;
};

struct JournalSummary {
  JournalHeader first;
  std::uint32_t segments = 0;
  std::uint32_t records = 0;
  std::string super_journal;  ///< path, empty if none
};

/// True for a journal that SQLite would consider for playback: at least one byte and the first byte not zero.
Result<bool> journal_has_content(const File& journal);
/// True if `head` begins like a complete journal header.
bool has_journal_magic(ByteView head);

/// The page size in the first header, even if that is not synced yet; 0 if the journal has ended.
Result<std::uint32_t> journal_page_size(const File& journal);

/// The first sector of a journal; `header.sector_size` is ignored. Unless `is_complete`, it lacks the magic
/// string, so that SQLite does not play the journal back.
Bytes encode_journal_header(const JournalHeader& header, bool is_complete);
/// Appends the record that restores `page` to `out`.
void append_journal_record(Bytes& out, std::uint32_t nonce, Pgno pgno, ByteView page);
/// A journal whose rollback empties the database.
Bytes journal_of_empty_database(std::uint32_t page_size);

/// Reads the journal as a hot-journal rollback would, and calls `visit` once for each page it would restore.
/// A wrong checksum, an impossible size, page 0 or the lock page ends the scan. Skips duplicate records,
/// pages beyond the original size, and segments with count 0 (never synced, so their pages never reached the
/// database). Counts in the file never size an allocation. The caller must check whether a super-journal
/// exists. Errc::not_found if there is no valid header; Errc::unsupported if the header has no page size
/// (SQLite before 3.5.8).
Result<JournalSummary> scan_journal(const File& journal, FunctionRef<void(Pgno)> visit);

/// Like scan_journal(), but also passes the journal offset of each page's old content.
Result<JournalSummary> scan_journal_content(const File& journal,
                                            FunctionRef<void(Pgno, std::uint64_t)> visit);

/// The super-journal's name at the end of the journal, if a valid one is there.
Result<std::optional<std::string>> read_super_journal_name(const File& journal);

}  // namespace sluice::sqlite
