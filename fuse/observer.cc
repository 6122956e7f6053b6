#include "fuse/observer.h"

#include "storage/sqlite/journal.h"

namespace sluice::fuse {

bool ends_journal(const Op& op) {
  if (op.kind == OpKind::unlink) return true;
  if (op.kind == OpKind::truncate) return op.size == 0;
  return op.kind == OpKind::write && op.offset == 0 && op.data.size() == sqlite::kJournalHeaderSize &&
         all_zero(op.data);
}

}  // namespace sluice::fuse
