#include "fuse/capture/writer_classifier.h"

namespace sluice::fuse {

// SQLite opens the file read-write, and has the journal open during a rollback and the WAL during a
// checkpoint.
bool WriterClassifier::is_external(const Op& op) {
  if (op.write_only) return true;
  if (op.kind == OpKind::truncate && op.size == 0 && context_.writers.has_file(op.path)) return true;
  if (journal_.is_active()) {
    const bool abandoned = files_.has_rolled_back_view() || rescans_.has(Rescan::replaced);
    return abandoned && context_.is_closed(database_.name() + "-journal");
  }
  if (op.kind == OpKind::write && op.handle == checkpointer_) return false;
  return wal_.has_logged_frames() && context_.is_closed(database_.name() + "-wal") &&
         files_.liveness() != Liveness::live;
}

UnjournaledWriter* WriterClassifier::unjournaled(const Op& op) {
  return writer_ && writer_->handle() == op.handle ? &*writer_ : nullptr;
}

bool WriterClassifier::needs_identification(const Op& op) {
  if (op.file != FileKind::database || op.kind != OpKind::write || op.write_only || op.own) return false;
  if (journal_.is_active() || wal_.has_logged_frames()) return false;
  if (unjournaled(op) != nullptr) return false;
  return files_.wal() == nullptr || context_.is_closed(database_.name() + "-wal");
}

Result<UnjournaledWriter::Verdict> WriterClassifier::judge_unjournaled(const Op& op) {
  using Verdict = UnjournaledWriter::Verdict;
  if (op.kind == OpKind::truncate && op.size == 0 && writer_ &&
      writer_->first_commit() == UnjournaledWriter::FirstCommit::refused) {
    writer_.reset();  // SQLite is rolling that commit back
    return Verdict::proceed;
  }
  UnjournaledWriter* writer = op.kind == OpKind::write ? unjournaled(op) : nullptr;
  const std::uint64_t size = std::uint64_t{database_.page_count()} * database_.page_size();
  if (size != 0)
    return writer != nullptr && writer->extends_copy(op, size) ? Verdict::proceed : Verdict::refuse;
  if (op.kind == OpKind::write && !journal_.dirty().any()) TRY(format_.check_replicated());  // I14
  if (writer == nullptr) return Verdict::proceed;
  TRY_ASSIGN(const FileHead head, files_.read_head());
  return writer->judge(op, head, context_.cipher_page_sizes.find(op.data));
}

bool WriterClassifier::may_bound_first_commit(const Op& op) {
  if (op.file != FileKind::database || op.kind != OpKind::write) return false;
  if (unjournaled(op) == nullptr || journal_.is_active()) return false;
  return database_.page_count() == 0 && writer_->may_bound_first_commit(op);
}

}  // namespace sluice::fuse
