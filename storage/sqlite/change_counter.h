// The file change counter in page 1 (https://sqlite.org/fileformat.html#file_change_counter).
//
// A connection in rollback mode keeps its cache for as long as it finds the counter that it saw last
// (sqlite3PagerSharedLock()). Replicated changes do not always advance the stored counter: SQLite leaves it
// alone with locking_mode=EXCLUSIVE, and a reverted commit or a restored file lowers it. A mount then shows
// its clients a counter of its own (decision 0029). In these functions, `shown` is that counter, or 0 if the
// clients see the stored one. They read the database file `fd`, and are thread-safe.
#pragma once

#include <cstdint>

#include "base/bytes.h"

namespace sluice::sqlite {

inline constexpr std::uint64_t kMaxPageSize = 65536;

/// The counter that follows the one that clients see now. 0 unless the file is a rollback-mode database.
std::uint32_t next_change_counter(int fd, std::uint32_t shown);
/// True if the stored counter is at least `shown`, so that clients can see it again.
bool has_reached_change_counter(int fd, std::uint32_t shown);
/// True if `page_one`, which a client is writing, has the counter that follows `shown`.
bool continues_change_counter(ByteView page_one, std::uint32_t shown);
/// Changes `data`, which was read at `offset`, as if the file stored `shown`. Does nothing unless the file is
/// a rollback-mode database.
void show_change_counter(int fd, std::uint32_t shown, std::uint64_t offset, ByteSpan data);

}  // namespace sluice::sqlite
