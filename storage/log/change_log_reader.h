#pragma once

#include "storage/log/segment_set.h"

namespace sluice::storage {

/// Looks up records by TXID. Thread-safe. ChangeLog documents the public methods.
class ChangeLogReader {
 public:
  using Handle = ChangeLog::Handle;
  explicit ChangeLogReader(SegmentSet& set) : set_(set) {}

  Result<Handle> find(Txid txid);
  std::optional<Pos> position_at(Txid txid);
  Result<void> for_each(Txid from, FunctionRef<bool(const Handle&)> visit);

 private:
  /// The record or base record that contains `txid`.
  Result<RecordLocation> locate(Txid txid);
  Result<std::shared_ptr<File>> open_segment(const std::shared_ptr<Segment>& segment);
  Result<void> build_index(const std::shared_ptr<Segment>& segment, Txid txid);
  /// Merges `first` and the records joined to it into one change set. A later record can undo an uncertain
  /// commit (ChangeLog::hold), and replicas must never see the state in between.
  Result<Handle> join_records(const RecordLocation& first);
  Result<std::unique_ptr<File>> unnamed_file();

  SegmentSet& set_;
};

}  // namespace sluice::storage
