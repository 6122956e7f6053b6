#pragma once

#include "fuse/capture/first_commit_write.h"
#include "storage/capture/capture_pipeline.h"

namespace sluice::fuse {

/// The meaning of a write or truncation of a database file.
enum class Change {
  backfill,     ///< a checkpoint copies captured frames
  trim,         ///< SQLite cuts off the pages that a captured commit has freed
  journaled,    ///< part of a transaction, or of its rollback
  unjournaled,  ///< SQLite without a journal on disk, or a program that looks like it
  copy,         ///< certainly not SQLite
};

/// What is known about the database and the writer just before that operation.
struct WriteFacts {
  bool external = false;  ///< see WriterClassifier::is_external()
  bool wal_has_frames = false;
  bool has_journal = false;
  bool has_dirty_pages = false;
  std::uint64_t database_bytes = 0;  ///< at the captured position
};

Change classify(const Op& op, const WriteFacts& facts);
/// False if the operation's shape rules out SQLite.
bool can_be_backfill(const Op& op);

/// A read-write handle that writes a database file without a journal.
struct UnjournaledWriter {
  enum class FirstCommit { unfinished, acknowledged, refused };
  std::uint64_t handle = 0;
  bool uses_locks = false;  ///< it takes POSIX locks, whose release shows the end of its transactions
  FirstCommit first_commit = FirstCommit::unfinished;
};

/// Decides which kind of program changes one database file: SQLite with a journal or a WAL, SQLite without
/// either, or another program such as cp. See docs/internals/capture.md, "Changes without a commit point".
/// Not thread-safe: the caller holds the commit lock.
class WriterClassifier {
 public:
  WriterClassifier(storage::CaptureContext& context, storage::CapturePipeline& pipeline)
      : context_(context), database_(pipeline.database()), files_(pipeline.files()) {}

  /// True if SQLite cannot be the source of this write or truncation.
  bool is_external(storage::CapturePipeline& pipeline, const Op& op) REQUIRES(pipeline.mutex());
  /// True if `op` can come from journal_mode MEMORY or OFF, while an earlier transaction's journal remains.
  bool ignores_journal(storage::CapturePipeline& pipeline, const Op& op) REQUIRES(pipeline.mutex());
  Result<WriteFacts> gather(storage::CapturePipeline& pipeline, const Op& op, bool external)
      REQUIRES(pipeline.mutex());
  /// Records that `op` is part of a checkpoint, so that is_external() attributes the handle's later writes to
  /// SQLite.
  void note_backfill(const Op& op) { checkpointer_ = op.handle; }

  /// True if `op` is the first write of a handle that has no journal. It must then run on a pool thread.
  bool needs_identification(storage::CapturePipeline& pipeline, const Op& op) REQUIRES(pipeline.mutex());
  /// Records the handle of such a write, and whether its process holds SQLite's EXCLUSIVE lock.
  void identify(const Op& op, bool holds_lock) { writer_ = UnjournaledWriter{op.handle, holds_lock}; }
  /// The most recently identified writer, or nullptr.
  UnjournaledWriter* last_unjournaled() { return writer_ ? &*writer_ : nullptr; }
  /// The same, but nullptr unless `op` comes from that writer's handle.
  UnjournaledWriter* unjournaled(const Op& op);

  /// Decides on a write or truncation without a journal, for a database whose commits need a quorum.
  /// Fails if the file cannot be read or its format is not replicated.
  Result<FirstCommitWrite> judge_unjournaled(storage::CapturePipeline& pipeline, const Op& op)
      REQUIRES(pipeline.mutex());
  /// True if `op` can be the last write of a first commit without a journal.
  bool may_end_first_commit(storage::CapturePipeline& pipeline, const Op& op) REQUIRES(pipeline.mutex());

 private:
  storage::CaptureContext& context_;
  storage::Database& database_;
  storage::DatabaseFiles& files_;
  std::optional<UnjournaledWriter> writer_;
  std::uint64_t checkpointer_ = 0;  ///< the handle of the last backfill
};

}  // namespace sluice::fuse
