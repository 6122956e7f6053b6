// One segment file of a change log: creation, iteration over record headers, and crash recovery.
#pragma once

#include <algorithm>
#include <memory>
#include <string>
#include <vector>

#include "storage/log/change_log_format.h"

namespace sluice::storage {

/// The TXID under which a segment or an index lists a record.
inline Txid listed_txid(const RecordInfo& info) {
  return info.base ? info.pos.txid : info.min_txid;
}

/// A segment's in-memory state. The fields above the line are immutable; SegmentSet::mutex guards the rest.
struct Segment {
  log_format::SegmentHeader header;
  std::string path;
  // ---
  std::uint64_t end = 0;  ///< offset after the last record
  Txid last;              ///< of the last record; header.first - 1 (or less) when there is none
  std::int64_t last_timestamp_ms = 0;
  std::weak_ptr<File> file;

  /// Indexes every kIndexStep-th record. Records that open() skipped are indexed by the first search.
  struct IndexEntry {
    Txid min;
    std::uint64_t offset;
  };
  static constexpr std::uint32_t kIndexStep = 64;
  std::vector<IndexEntry> index;
  std::uint32_t records = 0;    ///< seen so far, for the step
  std::vector<Txid> joined;     ///< rare records that leave the node only together with their predecessor
  std::uint64_t unindexed = 0;  ///< records below this offset are not in the index yet

  void note_record(const log_format::RecordHeader& record, std::uint64_t offset) {
    const Txid min = listed_txid(record.info);
    if (records++ % kIndexStep == 0) index.push_back({min, offset});
    if (record.joined) joined.push_back(min);
  }
  /// The offset from which to scan for `txid`.
  std::uint64_t search_start(Txid txid) const {
    const auto after = std::upper_bound(index.begin(), index.end(), txid,
                                        [](Txid value, const IndexEntry& e) { return value < e.min; });
    return after == index.begin() ? log_format::kSegmentHeaderSize : std::prev(after)->offset;
  }
};

/// Iterates over the record headers in a range that holds only complete records. Batches its reads.
class RecordWalker {
 public:
  RecordWalker(std::shared_ptr<const File> file, std::uint64_t salt, std::uint64_t from, std::uint64_t end)
      : file_(std::move(file)), salt_(salt), next_(from), end_(end) {}

  struct Item {
    log_format::RecordHeader header;
    std::uint64_t offset = 0;  ///< of the record header
  };
  /// Returns nullopt at the end. Errc::corrupt: invalid record.
  Result<std::optional<Item>> next();

 private:
  std::shared_ptr<const File> file_;
  const std::uint64_t salt_;
  std::uint64_t next_;
  const std::uint64_t end_;
  Bytes window_;
  std::uint64_t window_at_ = 0;
};

/// Durably creates DIR/<first>.seg with `header` and an optional base record. The file is synced before it is
/// renamed, so a .seg file always has a valid header. After an error, `named` is true if the rename may have
/// happened.
Result<std::shared_ptr<File>> create_segment(FileSystem& fs, const std::string& dir,
                                             const log_format::SegmentHeader& header,
                                             const log_format::RecordHeader* first_record, bool& named);

/// Reads and validates the header of `file`, which must be named after its first TXID.
Result<log_format::SegmentHeader> read_segment_header(const File& file);

/// A record known to be complete, as are all records before it.
struct MarkedRecord {
  log_format::RecordHeader header;
  std::uint64_t offset = 0;
  Txid durable;  ///< at most this record's TXID
  std::uint64_t end() const { return log_format::record_end(offset, header.info.length); }
};

/// Returns the marked record, or nullopt if the mark belongs to another segment, log or history.
Result<std::optional<MarkedRecord>> find_marked(const File& file, const Segment& segment,
                                                const LogMark& mark);

/// The valid part of the last segment.
struct RecoveredTail {
  std::uint64_t end = 0;
  std::optional<RecordInfo> last;
  std::uint64_t last_offset = 0;
  std::uint64_t durable_offset = 0;  ///< everything before it was synced when the last record was written
  Txid durable;                      ///< of the last record before durable_offset
  std::uint64_t size = 0;            ///< of the file
  std::uint64_t cut_bytes = 0;       ///< nonzero if a torn tail follows `end`
};

/// Verifies the last segment up to its first invalid record and fills the index of `segment`. The remainder
/// is a torn tail, unless a later record header shows that the invalid record had been synced
/// (Errc::corrupt). Skips the images up to `known_durable`, and all records before `marked`, which may be
/// null.
Result<RecoveredTail> recover_tail(const std::shared_ptr<File>& file, Segment& segment, Txid known_durable,
                                   const MarkedRecord* marked);

/// Errc::position unless `next` follows `last` (nullopt: an empty log, which starts at TXID 1).
Result<void> check_follows(const std::optional<RecordInfo>& last, const RecordInfo& next);

}  // namespace sluice::storage
