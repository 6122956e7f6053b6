// Builds one change set for Database::commit: compares captured pages with their stored checksums, encodes
// the changed pages and updates the rolling checksum.
#pragma once

#include <vector>

#include "storage/database.h"
#include "storage/ltx/delta.h"
#include "storage/ltx/encoder.h"

namespace sluice::storage {

/// Single use. The caller holds the database's commit lock from construction until write() returns.
class ChangeSetWriter {
 public:
  /// If `sink` is set, the image goes there instead of to the log.
  ChangeSetWriter(Database& database, const CommitInput& input, Epoch epoch, NodeId node,
                  ltx::Sink sink = {});

  /// Appends the image to the log without finishing the record. Returns false if nothing changed.
  Result<bool> write() NO_THREAD_SAFETY_ANALYSIS;
  /// For finish_append.
  const RecordInfo& info() const { return info_; }
  std::span<const Database::PageSum> sums() const { return sums_; }
  /// After write(): gives the change set's delta to the cache, if it has made one that is worth sending.
  void keep_delta();

 private:
  Result<void> begin() NO_THREAD_SAFETY_ANALYSIS;
  Result<void> add(Pgno pgno) NO_THREAD_SAFETY_ANALYSIS;
  Result<void> add_range(std::uint32_t first, std::uint32_t last);
  Result<void> remove_tail();
  void begin_delta();
  void add_to_delta(Pgno pgno, ByteView page, Checksum old_sum);
  Result<Checksum> old_checksum(Pgno pgno) NO_THREAD_SAFETY_ANALYSIS;

  Database& database_;
  const CommitInput& input_;
  const NodeId node_;
  const ltx::Sink sink_;
  const std::uint32_t old_pages_;  ///< 0 when the page size changes: everything is new
  const bool replaces_;
  bool begun_ = false;
  Checksum rolling_;
  RecordInfo info_;
  std::vector<Database::PageSum> sums_;
  std::optional<ltx::DeltaEncoder> delta_;
};

}  // namespace sluice::storage
