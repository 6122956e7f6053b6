#pragma once

#include <optional>

#include "storage/capture/capture_pipeline.h"
#include "storage/sqlite/wal_commit.h"

namespace sluice::storage {

/// Delays a commit until enough members hold its change set (decision 0010). The request that waits is
/// SQLite's last one before readers can see the transaction:
///
///   WAL      the WRITE that completes the commit frame
///   journal  the FSYNC of the database file or, if no FSYNC covers the writes, the end of the journal
///            (a last resort, because a waiting UNLINK holds the directory lock in the kernel)
///   neither  the WRITE of a new database's last page, or else the FSYNC; later commits are refused
///
/// Unless CapturePipeline::holds_all_commits(), only the FSYNC of the WAL or of the database file waits
/// (decision 0050).
///
/// If the request fails, SQLite rolls back and another change set reverts the first. Thread-safe.
class QuorumCommit {
 public:
  QuorumCommit(CaptureContext& context, CapturePipeline& pipeline) : context_(context), pipeline_(pipeline) {}

  /// Returns the number of the commit frame that this WAL write will complete, or 0.
  Result<std::uint32_t> commit_frame(std::uint64_t offset, ByteView data);
  /// Performs a WAL write, and waits if it ends a transaction. Returns 0 or an errno, or an error if the
  /// commit is refused. Once `is_fenced` returns true, the path may lead to another database's WAL, and new
  /// connections may be writing the original one. A refused commit then stays in place, and may take effect.
  Result<int> write_wal(std::uint64_t offset, ByteView data, FunctionRef<int()> perform,
                        FunctionRef<bool()> is_fenced);
  /// Call before a client's sync of the WAL, whose last commit is at `end`. await_logged() follows the sync.
  Result<void> capture_for_sync(const sqlite::WalPosition& end);
  enum class Patience { until_timeout, until_role_ends };
  /// Waits until a quorum has what has been logged so far.
  Result<void> await_logged(Patience patience);
  /// Waits for the open journal transaction, unless it is being rolled back or is already acknowledged.
  Result<void> commit_journal();
  /// Captures a new database's first commit, which is complete and has no journal, and waits for it.
  Result<void> commit_unjournaled();

 private:
  /// Postpones `deadline` while there is progress. With a `slice`, Errc::deadline can also mean that only
  /// the slice has ended.
  Result<void> replicate(CapturePipeline::Step capture, MonotonicTime& deadline,
                         std::optional<Duration> slice = std::nullopt);
  Result<void> await_quorum(Txid txid, MonotonicTime& deadline, std::optional<Duration> slice);
  Result<void> invalidate_frame(std::uint64_t offset, ByteView data);

  CaptureContext& context_;
  CapturePipeline& pipeline_;
  std::atomic<std::uint64_t> commit_offset_{0};  ///< of the last committing write, while SQLite can repeat it
  std::atomic<MonotonicTime> commit_began_{};
  std::atomic<MonotonicTime> commit_deadline_{};
  sqlite::CommitDetector detector_;
};

}  // namespace sluice::storage
