#pragma once

#include "fuse/capture/journal_capture.h"
#include "fuse/capture/unjournaled_writer.h"
#include "fuse/capture/wal_capture.h"

namespace sluice::fuse {

/// Decides which kind of program changes one database file: SQLite with a journal or a WAL, SQLite without
/// either, or another program such as cp. See docs/internals/capture.md, "Changes without a commit point".
/// Not thread-safe: the caller holds the commit lock.
class WriterClassifier {
 public:
  WriterClassifier(CaptureContext& context, storage::Database& database, DatabaseFiles& files,
                   RescanTracker& rescans, FormatTracker& format, WalCapture& wal, JournalCapture& journal)
      : context_(context),
        database_(database),
        files_(files),
        rescans_(rescans),
        format_(format),
        wal_(wal),
        journal_(journal) {}

  /// True if SQLite cannot be the source of this write or truncation.
  bool is_external(const Op& op);
  /// Records that `op` is part of a checkpoint, so that is_external() attributes the handle's later writes to
  /// SQLite.
  void note_backfill(const Op& op) { checkpointer_ = op.handle; }

  /// True if `op` is the first write of a handle that has no journal. It must then run on a pool thread.
  bool needs_identification(const Op& op);
  /// Records the handle of such a write, and whether its process holds SQLite's EXCLUSIVE lock.
  void identify(const Op& op, bool holds_lock) { writer_ = UnjournaledWriter{op.handle, holds_lock}; }
  /// The most recently identified writer, or nullptr.
  UnjournaledWriter* last_unjournaled() { return writer_ ? &*writer_ : nullptr; }
  /// The same, but nullptr unless `op` comes from that writer's handle.
  UnjournaledWriter* unjournaled(const Op& op);

  /// Decides on a write or truncation without a journal, for a database whose commits need a quorum.
  /// Fails if the file cannot be read or its format is not replicated.
  Result<UnjournaledWriter::Verdict> judge_unjournaled(const Op& op);
  /// True if `op` can be the first or the last write of a first commit without a journal.
  bool may_bound_first_commit(const Op& op);

 private:
  CaptureContext& context_;
  storage::Database& database_;
  DatabaseFiles& files_;
  RescanTracker& rescans_;
  FormatTracker& format_;
  WalCapture& wal_;
  JournalCapture& journal_;
  std::optional<UnjournaledWriter> writer_;
  std::uint64_t checkpointer_ = 0;  ///< the handle of the last backfill
};

}  // namespace sluice::fuse
