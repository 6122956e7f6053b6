// Detects the WAL write that completes a transaction, before readers can see the transaction.
#pragma once

#include "base/os.h"
#include "storage/sqlite/wal_format.h"

namespace sluice::sqlite {

/// Returns the number of the commit frame that writing `data` at `offset` would complete, or 0. Call it
/// before the write. SQLite writes a frame's header and page separately, and the kernel may split either at a
/// page cache boundary. A transaction that has spilled rewrites its frame headers at commit.
Result<std::uint32_t> commit_ended_by(const File& wal, std::uint64_t offset, ByteView data);

}  // namespace sluice::sqlite
