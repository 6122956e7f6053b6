#include "fuse/capture/writer_classifier.h"

namespace sluice::fuse {

// SQLite never empties a file, and writes whole pages, which the kernel may split at its own page boundaries.
bool can_be_backfill(const Op& op) {
  constexpr std::size_t kSmallestPage = 512;
  if (op.kind == OpKind::truncate) return op.size != 0;
  return op.offset % kSmallestPage == 0 && op.data.size() % kSmallestPage == 0;
}

Change classify(const Op& op, const WriteFacts& facts) {
  if (facts.external) return Change::copy;
  if (facts.wal_has_frames && !facts.has_journal && can_be_backfill(op)) return Change::backfill;
  // If a commit shrinks the database, SQLite truncates the file after the journal has ended.
  const bool to_captured_size =
      op.kind == OpKind::truncate && op.size != 0 && op.size == facts.database_bytes;
  if (to_captured_size && !facts.has_dirty_pages) return Change::trim;
  return facts.has_journal ? Change::journaled : Change::unjournaled;
}

Result<WriteFacts> WriterClassifier::gather(storage::CapturePipeline& pipeline, const Op& op, bool external) {
  bool wal_has_frames = files_.wal() && pipeline.wal_position().frame != 0;
  if (wal_has_frames && op.kind == OpKind::write && op.offset == 0) {
    // The position stays when a WAL is emptied. Turso's engine then changes its mode by writing page 1
    // directly.
    TRY_ASSIGN(const std::uint64_t wal_size, files_.wal()->size());
    wal_has_frames = wal_size > sqlite::kWalHeaderSize;
  }
  return WriteFacts{external, wal_has_frames, pipeline.has_journal(), pipeline.has_dirty_pages(),
                    std::uint64_t{database_.page_count()} * database_.page_size()};
}

// A write to a database with a WAL is normally a checkpoint, which changes no content and needs no capture.
// If cp or dd passed for one, the replicas would never get its pages. SQLite opens the file read-write, and
// has the journal open during a rollback and the WAL during a checkpoint. Any other writer is therefore
// external, and capture compares the pages that it writes.
bool WriterClassifier::is_external(storage::CapturePipeline& pipeline, const Op& op) {
  if (op.write_only) return true;
  if (op.kind == OpKind::truncate && op.size == 0 && context_.writers.has_file(op.path)) return true;
  if (pipeline.has_journal()) {
    const bool abandoned = files_.has_rolled_back_view() || pipeline.needs_rescan(storage::Rescan::replaced);
    return abandoned && context_.is_closed(database_.name() + "-journal");
  }
  if (op.kind == OpKind::write && op.handle == checkpointer_) return false;
  return pipeline.has_logged_frames() && context_.is_closed(database_.name() + "-wal") &&
         files_.liveness() != storage::Liveness::live;
}

bool WriterClassifier::ignores_journal(storage::CapturePipeline& pipeline, const Op& op) {
  if (op.kind != OpKind::write || op.write_only || op.own || database_.deleted()) return false;
  // Readers do not count: SQLite has just checked whether the journal is hot, and closes arrive late.
  const storage::MountAccess* const access = context_.access.load();
  return pipeline.has_journal() && files_.wal() == nullptr && access != nullptr &&
         !access->has_writers(database_.name() + "-journal");
}

UnjournaledWriter* WriterClassifier::unjournaled(const Op& op) {
  return writer_ && writer_->handle == op.handle ? &*writer_ : nullptr;
}

bool WriterClassifier::needs_identification(storage::CapturePipeline& pipeline, const Op& op) {
  if (op.file != FileKind::database || op.kind != OpKind::write || op.write_only || op.own) return false;
  if (pipeline.has_journal() || pipeline.has_logged_frames()) return false;
  if (unjournaled(op) != nullptr) return false;
  return files_.wal() == nullptr || context_.is_closed(database_.name() + "-wal");
}

Result<FirstCommitWrite> WriterClassifier::judge_unjournaled(storage::CapturePipeline& pipeline,
                                                             const Op& op) {
  using FirstCommit = UnjournaledWriter::FirstCommit;
  const bool is_write = op.kind == OpKind::write;
  if (!is_write && op.size == 0 && writer_ && writer_->first_commit == FirstCommit::refused) {
    writer_.reset();  // SQLite is rolling that commit back
    return FirstCommitWrite::proceed;
  }
  if (const std::uint64_t bytes = std::uint64_t{database_.page_count()} * database_.page_size(); bytes != 0) {
    // A copied file can be longer than its header claims. No transaction consists only of such pages.
    const UnjournaledWriter* const writer = is_write ? unjournaled(op) : nullptr;
    const bool extends_copy = writer != nullptr && !writer->uses_locks &&
                              writer->first_commit == FirstCommit::acknowledged && op.offset >= bytes;
    return extends_copy ? FirstCommitWrite::proceed : FirstCommitWrite::refuse;
  }
  if (!is_write) return FirstCommitWrite::proceed;
  if (!pipeline.has_dirty_pages()) TRY(pipeline.check_replicated());  // I14
  if (op.own) return FirstCommitWrite::proceed;
  TRY_ASSIGN(const storage::FileHead head, files_.read_head());
  return judge_first_commit_write(op.offset, op.data, head.bytes(), head.file_size);
}

bool WriterClassifier::may_end_first_commit(storage::CapturePipeline& pipeline, const Op& op) {
  if (op.file != FileKind::database || op.kind != OpKind::write || op.write_only || op.own) return false;
  return database_.page_count() == 0 && !pipeline.has_journal();
}

}  // namespace sluice::fuse
