#pragma once

#include "storage/database.h"
#include "storage/ltx/decoder.h"
#include "storage/overwritten_pages.h"

namespace sluice::storage {

/// Visits every retained version of the database's present pages, oldest first.
Result<void> for_each_logged_page(const Database& database, ltx::PageVisitor visit);

/// The digests of the present pages, as far as the change log still has them; none if the log is damaged.
/// After a crash or the loss of a WAL, they expose an earlier version that was crafted to have the same
/// checksum. `checksums` are the database's, under its commit lock.
OverwrittenPages digest_logged_pages(const Database& database, const PageChecksums& checksums);

}  // namespace sluice::storage
