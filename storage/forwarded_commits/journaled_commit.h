#pragma once

#include <span>

#include "storage/replica/commit_image.h"
#include "storage/wal/live_files.h"

namespace sluice::storage {

/// Commits the verified change set `image`, whose pages are `pages`, as SQLite does in rollback mode: through
/// the mount and under a journal, so that the commit is atomic and waits for a quorum. The caller holds
/// EXCLUSIVE on `files`, has called write_as_client(), and has rolled back any hot journal. After an error,
/// the change is rolled back, or a hot journal remains.
Result<void> write_journaled_commit(Store& store, LiveFiles& files, const CommitImage& image,
                                    const ChangeSetHeader& head, std::span<const Database::PageSum> pages);

}  // namespace sluice::storage
