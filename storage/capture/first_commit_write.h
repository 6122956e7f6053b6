// With `sync`, only a new database's first commit may be written without a journal, as in a backup or a copy.
// No file operation marks the end of that commit, so the size in its header has to.
#pragma once

#include <cstdint>

#include "base/bytes.h"

namespace sluice::storage {

enum class FirstCommitWrite {
  proceed,
  commit,  ///< the write completes the database, and must wait for the quorum
  refuse,  ///< the end of the commit cannot be recognised
};

/// Decides on a write of `data` at byte `offset`, through a read-write handle, to a database without captured
/// pages. `head` (up to sqlite::kHeadSize bytes) and `file_bytes` describe the file before the write. The
/// result depends only on these arguments, so a hot restart loses no state that it needs.
FirstCommitWrite judge_first_commit_write(std::uint64_t offset, ByteView data, ByteView head,
                                          std::uint64_t file_bytes);

}  // namespace sluice::storage
