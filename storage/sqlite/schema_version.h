// Decides whether a connection's cached schema is safe when its database gets other content (I11). SQLite
// reloads the schema only if the header's schema cookie differs from the cached one.
#pragma once

#include <cstdint>

#include "base/bytes.h"
#include "base/errors.h"
#include "base/function_ref.h"
#include "storage/types/ids.h"

namespace sluice::sqlite {

struct SchemaVersion {
  std::uint32_t cookie = 0;
  std::uint32_t text_encoding = 0;
  std::uint64_t digest = 0;  ///< of the rows of sqlite_schema, whatever their order and page layout
};

/// Fills the span with one page.
using ReadPage = FunctionRef<Result<void>(Pgno, ByteSpan)>;

/// Reads the table b-tree at page 1 (https://sqlite.org/fileformat2.html, section 1.6) of a database with
/// `pages` pages of a valid `page_size`. Errc::corrupt if it is damaged or encrypted.
Result<SchemaVersion> read_schema_version(std::uint32_t page_size, std::uint32_t pages, ReadPage read);

/// True if connections that have cached `before`, or an earlier schema, read `after` correctly. A lower
/// cookie is never safe, because it can grow to a cached value.
bool can_follow(const SchemaVersion& before, const SchemaVersion& after);

}  // namespace sluice::sqlite
