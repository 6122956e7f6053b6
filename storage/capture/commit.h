// Creation of change sets, shared by WAL capture and rollback journal capture.
#pragma once

#include <optional>

#include "storage/capture/context.h"
#include "storage/database.h"

namespace sluice::storage {

/// Returns the page checksums. The caller holds the commit lock; clang checks that in CapturePipeline,
/// because it cannot tell that the pipeline's components refer to the same database.
inline PageChecksums& locked_checksums(Database& database) NO_THREAD_SAFETY_ANALYSIS {
  return database.checksums();
}

/// A CommitInput::read_old for pages that have been overwritten.
inline constexpr auto kNoOldContent = [](Pgno) -> Result<ByteView> {
  return make_error(Errc::not_found, "the previous page content is no longer available");
};

/// Begins the empty log of `database` with a base record for its synced file, without reading that file.
Result<void> begin_log_at(CaptureContext& context, Database& database, const HashedPages& content);

/// Like Database::commit(), but restarts the log with a base record (so replicas receive a snapshot) if a new
/// database exceeds `base_bytes`, or if a page's old checksum and content are both lost. Needs the commit
/// lock.
Result<std::optional<Pos>> commit_or_rebase(CaptureContext& context, Database& database,
                                            const CommitInput& input);

/// commit_or_rebase() for Rescan::unobserved. `input` must list every page. A client may have kept any page's
/// checksum, so this leaves out only those whose bytes the log has, and restarts the log of a large database.
Result<std::optional<Pos>> commit_unobserved(CaptureContext& context, Database& database, CommitInput input);

}  // namespace sluice::storage
