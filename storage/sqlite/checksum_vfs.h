// SQLite's checksum VFS (https://sqlite.org/cksumvfs.html) ends each page with a checksum. Its recent
// versions leave that checksum stale in WAL frames, and compute it when a checkpoint writes the page to the
// database file. Code that takes a page out of a WAL must do the same, or the VFS rejects the page.
#pragma once

#include "base/bytes.h"
#include "base/os.h"
#include "storage/types/ids.h"

namespace sluice::sqlite {

inline constexpr std::size_t kVfsChecksumSize = 8;

/// True if `first_page`, read from a database file, reserves space for the checksum and has the right one.
bool uses_checksum_vfs(ByteView first_page);
/// The same for a file with pages of `page_size` bytes. Returns read errors.
Result<bool> uses_checksum_vfs(const File& database, std::uint32_t page_size);
/// Stores the checksum of a whole page in its last bytes.
void set_vfs_checksum(ByteSpan page);
/// True if `page`, read from a WAL, has the page checksum `logged`: as it is, or after set_vfs_checksum().
/// Only the second case modifies the page.
bool match_logged_page(Pgno pgno, ByteSpan page, Checksum logged);

}  // namespace sluice::sqlite
