// Which write to a WAL makes a transaction whole, while nobody can see it yet.
#pragma once

#include "base/os.h"
#include "storage/sqlite/wal_format.h"

namespace sluice::sqlite {

/// The transaction whose last frame is whole in `wal` once `data` is written at `offset`, by the number of
/// that frame; 0: none. Asked before the write. SQLite writes a frame as header and page, one after the
/// other, and the kernel may cut each where a page of its cache ends; the frames of a transaction that has
/// spilled get their headers at the end, once more.
Result<std::uint32_t> commit_ended_by(const File& wal, std::uint64_t offset, ByteView data);

}  // namespace sluice::sqlite
