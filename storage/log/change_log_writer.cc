#include "storage/log/change_log_writer.h"

#include "base/check.h"
#include "base/log.h"

namespace sluice::storage {
namespace {

using log_format::kRecordHeaderSize;
using log_format::kSegmentHeaderSize;

constexpr std::size_t kBufferLimit = std::size_t{1} << 20;  ///< larger records are streamed
constexpr std::size_t kKeepBuffer = 256 * 1024;             ///< a larger buffer is freed after the record
/// The writer preallocates with zeros, doubling the file up to this step. An fdatasync of allocated blocks
/// needs no journal commit (ext4: 0.10 instead of 0.17 ms). The unwritten extents of fallocate do not help.
constexpr std::size_t kZeroStep = 256 * 1024;
constexpr std::size_t kFirstZeros = 16 * 1024;  ///< a node can have thousands of small logs

}  // namespace

Result<void> ChangeLogWriter::begin_append() {
  CHECK(!pending_.open);
  TRY(roll_over());
  pending_.buffer.resize(kRecordHeaderSize);
  pending_.open = true;
  return {};
}

Result<void> ChangeLogWriter::append_bytes(ByteView bytes) {
  Pending& p = pending_;
  CHECK(p.open);
  p.crc.update(bytes);
  p.length += bytes.size();
  while (!bytes.empty()) {
    const std::size_t n = std::min(bytes.size(), kBufferLimit - p.buffer.size());
    p.buffer.insert(p.buffer.end(), bytes.begin(), bytes.begin() + static_cast<std::ptrdiff_t>(n));
    bytes = bytes.subspan(n);
    if (p.buffer.size() < kBufferLimit) continue;
    if (auto written = stream_pending(); written.has_error()) {
      drop_pending(true);
      return written;
    }
  }
  return {};
}

Result<void> ChangeLogWriter::finish_append(const RecordInfo& given) {
  CHECK(pending_.open);
  log_format::RecordHeader header;
  header.info = given;
  RecordInfo& info = header.info;
  info.length = pending_.length;
  info.base = false;
  std::uint64_t at = 0;
  std::optional<RecordInfo> before;
  {
    MutexLock lock(set_.mutex);
    if (!set_.segments.empty()) at = set_.segments.back()->end;
    before = set_.last;
    header.joined = set_.continues_held();
  }
  auto written = at == 0 ? Result<void>(set_.removed()) : check_follows(before, info);
  bool wrote = pending_.streamed > 0;
  if (written.has_value()) {
    wrote = true;
    written = write_pending(header, at);
  }
  if (written.has_value()) publish(header, at);
  drop_pending(wrote && written.has_error());
  return written;
}

void ChangeLogWriter::abort_append() {
  if (pending_.open) drop_pending(pending_.streamed > 0);
}

Result<void> ChangeLogWriter::append_base(RecordInfo info) {
  CHECK(!pending_.open);
  MutexLock files(set_.directory_mutex);
  info.base = true;
  info.length = 0;
  log_format::SegmentHeader header;
  header.first = info.pos.txid;
  header.starts_with_base = true;
  header.salt = random_u64();
  {
    MutexLock lock(set_.mutex);
    if (set_.failed) return *set_.failed;
    header.generation = set_.generation + 1;
  }
  log_format::RecordHeader record;
  record.info = info;
  record.durable_offset = kSegmentHeaderSize;
  TRY(set_.ensure_directory());
  bool named = false;
  auto created = create_segment(set_.fs, set_.dir, header, &record, named);
  if (created.has_error()) {
    MutexLock lock(set_.mutex);
    // Further records would belong to a generation that the next open() discards.
    if (named)
      set_.failed = with_context("change log may have started over, restart the node", created.error());
    return std::move(created).error();
  }
  const std::shared_ptr<File> file = std::move(*created);
  // Point of no return: the new generation is valid even if the old files remain.
  auto segment = std::make_shared<Segment>();
  segment->header = header;
  segment->path = file->path();
  segment->file = file;
  segment->end = log_format::record_end(kSegmentHeaderSize, 0);
  segment->last = info.pos.txid;
  segment->last_timestamp_ms = info.timestamp_ms;
  segment->note_record(record, kSegmentHeaderSize);
  std::vector<std::shared_ptr<Segment>> old;
  {
    MutexLock lock(set_.mutex);
    old.swap(set_.segments);
    set_.segments.push_back(segment);
    set_.generation = header.generation;
    set_.current = file;
    allocated_end_ = segment->end;
    set_.last = info;
    set_.cache.clear();
    set_.cache.add({info, file, kSegmentHeaderSize});
    set_.durable = info.pos.txid;
    set_.released = info.wal.frame == 0 ? set_.durable : Txid(set_.durable.value() - 1);
    set_.durable_offset = segment->end;
    set_.marked.reset();
    set_.unmarked = 0;
    set_.synced.notify_all();
  }
  return set_.remove_segments(old, segment->path);
}

std::optional<LogMark> ChangeLogWriter::mark(std::uint64_t step) {
  MutexLock lock(set_.mutex);
  const RecordLocation* newest = set_.cache.newest();
  if (set_.failed || set_.unmarked < step || newest == nullptr || newest->file != set_.current)
    return std::nullopt;
  set_.unmarked = 0;
  const log_format::SegmentHeader& header = set_.segments.back()->header;
  return LogMark{newest->info.pos, header.first, header.salt, newest->offset, set_.durable, set_.sendable()};
}

// No append runs concurrently. Zeros that survive a crash are harmless.
Result<void> ChangeLogWriter::rest() {
  std::uint64_t end = 0;
  {
    MutexLock lock(set_.mutex);
    if (set_.failed || set_.segments.empty() || set_.durable < set_.last_txid()) return {};
    end = set_.segments.back()->end;
    set_.cache.shrink();
  }
  pending_.buffer = {};
  if (allocated_end_ <= end) return {};
  TRY(set_.current->truncate(end));
  allocated_end_ = end;
  return {};
}

Result<void> ChangeLogWriter::roll_over() {
  log_format::SegmentHeader header;
  std::optional<RecordInfo> unwritten;  // the base record that remove_files() left
  {
    MutexLock lock(set_.mutex);
    if (set_.failed) return *set_.failed;
    header.generation = set_.generation;
    if (set_.segments.empty()) {
      unwritten = set_.last;
    } else {
      const Segment& sealed = *set_.segments.back();
      // A deletion ends its segment, so that retention removes its pages even if the name is used again.
      const bool has_deletion = sealed.end > kSegmentHeaderSize && set_.last->commit == 0 && !set_.last->base;
      const bool is_full = sealed.end >= segment_size_ || has_deletion;
      if (!is_full || set_.continues_held()) return {};  // joined records share a segment
      header.previous = log_format::SegmentHeader::Previous{sealed.header.first, sealed.end, *set_.last};
    }
    header.first = set_.last_txid().next();
  }
  if (unwritten) return append_base(*unwritten);
  TRY(set_.ensure_directory());
  header.salt = random_u64();
  if (header.previous) {
    // A segment is durable before the next one exists, so damage in it is never a torn write.
    TRY(syncer_.flush());
    // Only frees the preallocated space: the next segment's header records the end of this one.
    if (const auto cut = set_.current->truncate(header.previous->end); cut.has_error()) {
      LOG_WARN("change log: {}", cut.error().to_string());
    }
  }
  return start_segment(header);
}

Result<void> ChangeLogWriter::start_segment(const log_format::SegmentHeader& header) {
  bool named = false;  // unused: an empty last segment is harmless
  TRY_ASSIGN(auto file, create_segment(set_.fs, set_.dir, header, nullptr, named));
  auto segment = std::make_shared<Segment>();
  segment->header = header;
  segment->path = file->path();
  segment->file = file;
  segment->last = Txid(header.first.value() - 1);
  segment->end = kSegmentHeaderSize;
  if (header.previous) segment->last_timestamp_ms = header.previous->last.timestamp_ms;
  MutexLock lock(set_.mutex);
  CHECK(header.first == set_.last_txid().next());
  CHECK(set_.durable == set_.last_txid());  // a sealed segment is durable
  set_.current = std::move(file);
  allocated_end_ = segment->end;
  set_.durable_offset = segment->end;
  set_.segments.push_back(std::move(segment));
  return {};
}

void ChangeLogWriter::write_zeros_ahead(std::uint64_t from, std::uint64_t to) {
  if (to <= allocated_end_ || to - from > kZeroStep) return;
  static constexpr std::byte kZeros[kZeroStep] = {};
  const std::uint64_t start = std::max(from, allocated_end_);
  const auto step = static_cast<std::size_t>(std::clamp<std::uint64_t>(to, kFirstZeros, kZeroStep));
  // Preallocation is optional: a nearly full disk may still have space for the record.
  if (set_.current->write_at(start, ByteView(kZeros, step)).has_error()) return;
  allocated_end_ = start + step;
}

Result<void> ChangeLogWriter::stream_pending() {
  Pending& p = pending_;
  std::uint64_t at = 0;
  {
    MutexLock lock(set_.mutex);
    if (set_.failed) return *set_.failed;
    if (set_.segments.empty()) return set_.removed();
    at = set_.segments.back()->end + kRecordHeaderSize + p.streamed;
  }
  CHECK(p.open && p.buffer.size() >= kRecordHeaderSize);
  const ByteView image = ByteView(p.buffer).subspan(kRecordHeaderSize);
  const std::size_t n = image.size();
  p.streamed += n;
  TRY(set_.current->write_at(at, image));
  set_.current->start_writeback(at, n);  // shortens the final fdatasync
  p.buffer.resize(kRecordHeaderSize);
  return {};
}

Result<void> ChangeLogWriter::write_pending(const log_format::RecordHeader& given, std::uint64_t at) {
  Pending& p = pending_;
  log_format::RecordHeader header = given;
  header.image_crc = p.crc.value();
  std::uint64_t salt = 0;
  {
    MutexLock lock(set_.mutex);
    if (set_.failed) return *set_.failed;
    header.durable_offset = set_.durable_offset;
    salt = set_.segments.back()->header.salt;
  }
  std::byte head[kRecordHeaderSize];
  log_format::write_record_header(header, salt, at, head);
  const std::uint64_t length = header.info.length;
  CHECK(length == p.streamed + p.buffer.size() - kRecordHeaderSize);
  const std::uint64_t end = log_format::record_end(at, length);
  if (p.streamed > 0) {
    // The header makes the record valid, so it is written last.
    TRY(stream_pending());
    const std::byte padding[log_format::kAlignment] = {};
    const std::uint64_t image_end = at + kRecordHeaderSize + length;
    TRY(set_.current->write_at(image_end, ByteView(padding, static_cast<std::size_t>(end - image_end))));
    return set_.current->write_at(at, head);
  }
  std::copy(std::begin(head), std::end(head), p.buffer.begin());
  p.buffer.resize(static_cast<std::size_t>(end - at));
  write_zeros_ahead(at, end);
  return set_.current->write_at(at, p.buffer);
}

void ChangeLogWriter::drop_pending(bool wrote) {
  pending_.open = false;
  pending_.streamed = 0;
  pending_.length = 0;
  pending_.crc = {};
  if (pending_.buffer.capacity() > kKeepBuffer) pending_.buffer = {};
  if (!wrote) return;
  MutexLock lock(set_.mutex);
  if (set_.segments.empty()) return;
  const std::uint64_t end = set_.segments.back()->end;
  allocated_end_ = end;
  // If this fails, the leftover bytes are not a valid record, and the next record overwrites them.
  if (const auto cut = set_.current->truncate(end); cut.has_error())
    LOG_WARN("change log: {}", cut.error().to_string());
}

void ChangeLogWriter::publish(const log_format::RecordHeader& header, std::uint64_t at) {
  const RecordInfo& info = header.info;
  MutexLock lock(set_.mutex);
  Segment& segment = *set_.segments.back();
  CHECK(at == segment.end);
  CHECK(info.min_txid == set_.last_txid().next());  // I3: no gap
  segment.end = log_format::record_end(at, info.length);
  allocated_end_ = std::max(allocated_end_, segment.end);
  segment.last = info.pos.txid;
  segment.last_timestamp_ms = info.timestamp_ms;
  segment.note_record(header, at);
  set_.unmarked += segment.end - at;
  set_.last = info;
  set_.cache.add({info, set_.current, at});
}

}  // namespace sluice::storage
