// Decides whether a file is a database and how it divides into pages. Its content is untrusted and may be
// encrypted (docs/decisions/0016-opaque-pages.md). Thread-safe; `head` is the start of the file, up to
// kHeadSize bytes or more.
#pragma once

#include <cstdint>
#include <string_view>

#include "base/os.h"
#include "storage/sqlite/database_header.h"

namespace sluice::sqlite {

/// The smallest page size.
inline constexpr std::size_t kHeadSize = 512;

/// True if the bytes are statistically random where page 1 has structure. That includes a database with a
/// plaintext header, and any compressed or random file.
bool looks_encrypted(ByteView head);
/// True if the file also consists of whole pages. Only its name or its use can show that it is a database.
bool may_be_encrypted_database(ByteView head, std::uint64_t file_size);

enum class Journaling {
  unknown,  ///< the header is encrypted
  rollback,
  wal,
  foreign,  ///< a read version over 2: another engine's format, such as Turso's MVCC mode
};

struct DatabaseFormat {
  std::uint32_t page_size = 0;  ///< bytes
  /// The size of the database if no WAL has frames. Never more than the file has; a partial page counts.
  std::uint32_t pages = 0;
  std::uint32_t file_pages = 0;
  std::uint32_t claimed_pages = 0;  ///< the header's count; 0 if it is invalid or encrypted
  std::uint8_t reserved_bytes = 0;  ///< 0 if the header is encrypted
  Journaling journaling = Journaling::unknown;
  bool encrypted = false;  ///< SQLite cannot read it without a key, even if the header is plaintext
};

/// `known_page_size` comes from a WAL, a journal or the change log, or is 0. It is used only if the header is
/// encrypted. Errc::not_found if it is needed and 0; Errc::corrupt if the file is not a database.
Result<DatabaseFormat> describe_database(ByteView head, std::uint64_t file_size,
                                         std::uint32_t known_page_size);
/// The same for an open file. Also returns read errors.
Result<DatabaseFormat> describe_database(const File& file, std::uint32_t known_page_size);

/// True if the header is readable and asks for a rollback journal.
bool is_rollback_database(ByteView head);

/// The largest database, in pages, that a file and `frames` WAL frames can hold. SQLite's walCheckpoint()
/// treats a commit frame that claims more as corrupt.
std::uint32_t max_pages(std::uint64_t file_size, std::uint32_t page_size, std::uint32_t frames);

}  // namespace sluice::sqlite
