#pragma once

#include "storage/log/change_log_syncer.h"
#include "storage/ltx/checksum.h"

namespace sluice::storage {

/// Appends records and creates segments. Not thread-safe. ChangeLog documents the public methods.
class ChangeLogWriter {
 public:
  ChangeLogWriter(SegmentSet& set, ChangeLogSyncer& syncer, std::uint64_t segment_size,
                  std::uint64_t allocated_end)
      : set_(set), syncer_(syncer), segment_size_(segment_size), allocated_end_(allocated_end) {}

  Result<void> begin_append();
  Result<void> append_bytes(ByteView bytes);
  Result<void> finish_append(const RecordInfo& given);
  void abort_append();
  Result<void> append_base(RecordInfo info);
  std::optional<LogMark> mark(std::uint64_t step);
  Result<void> rest();

 private:
  /// The record being appended.
  struct Pending {
    bool open = false;
    Bytes buffer;                ///< space for the header, then the image bytes not yet streamed
    std::uint64_t streamed = 0;  ///< image bytes already in the file
    std::uint64_t length = 0;
    ltx::Crc64 crc;
  };

  Result<void> roll_over();
  Result<void> start_segment(const log_format::SegmentHeader& header);
  void write_zeros_ahead(std::uint64_t from, std::uint64_t to);
  Result<void> stream_pending();
  Result<void> write_pending(const log_format::RecordHeader& given, std::uint64_t at);
  void drop_pending(bool wrote);
  void publish(const log_format::RecordHeader& header, std::uint64_t at);

  SegmentSet& set_;
  ChangeLogSyncer& syncer_;
  const std::uint64_t segment_size_;
  std::uint64_t allocated_end_;  ///< bytes allocated in the last segment
  Pending pending_;
};

}  // namespace sluice::storage
