// Finds pages that a rollback transaction may overwrite without journaling them.
//
// SQLite does not journal a freelist leaf page before reusing it (btree.c allocateBtreePage(), the noContent
// flag), and a rollback does not restore it. A hot journal therefore does not list every written page.
#pragma once

#include "base/function_ref.h"
#include "storage/sqlite/journal.h"

namespace sluice::sqlite {

/// Calls `visit` for each freelist leaf as of the start of `journal`'s transaction. `database` may be partly
/// written, so journaled pages are read from the journal. Errc::not_found as for scan_journal();
/// Errc::corrupt if the freelist is encrypted or invalid (some leaves may have been visited).
Result<void> visit_free_leaves_before(const File& database, const File& journal,
                                      FunctionRef<void(Pgno)> visit);

}  // namespace sluice::sqlite
