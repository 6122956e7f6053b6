#include "storage/log/change_log_reader.h"

#include <utility>

#include "storage/ltx/compactor.h"

namespace sluice::storage {
namespace {

using log_format::kRecordHeaderSize;
using log_format::kSegmentHeaderSize;

/// True if `info` does not depend on `before`: it contains every page, or the database is empty.
bool is_complete(const RecordInfo& before, const RecordInfo& info) {
  return info.commit == 0 || before.commit == 0 || info.page_size != before.page_size;
}

}  // namespace

Result<ChangeLog::Handle> ChangeLogReader::find(Txid txid) {
  TRY_ASSIGN(const auto found, locate(txid));
  if (found.info.base || txid < found.info.min_txid) {
    return make_error(Errc::not_found,
                      fmt::format("change set {} is no longer in change log {}", txid, set_.dir));
  }
  bool joined = false;
  {
    MutexLock lock(set_.mutex);
    joined = set_.is_joined(found.info.pos.txid.next());
  }
  if (joined) return join_records(found);
  return Handle{found.info, found.file, found.offset + kRecordHeaderSize};
}

std::optional<Pos> ChangeLogReader::position_at(Txid txid) {
  {
    // Avoids reading a segment, which may be damaged.
    MutexLock lock(set_.mutex);
    if (set_.last && set_.last->pos.txid == txid) return set_.last->pos;
  }
  const auto found = locate(txid);
  if (found.has_value()) return found->info.pos.txid == txid ? std::optional(found->info.pos) : std::nullopt;
  MutexLock lock(set_.mutex);
  if (set_.segments.empty()) return std::nullopt;
  // Retention keeps the position before the first record that is left.
  const auto& previous = set_.segments.front()->header.previous;
  if (previous && previous->last.pos.txid == txid) return previous->last.pos;
  return std::nullopt;
}

Result<void> ChangeLogReader::for_each(Txid from, FunctionRef<bool(const Handle&)> visit) {
  struct Range {
    std::shared_ptr<Segment> segment;
    std::uint64_t from;
    std::uint64_t end;
  };
  std::vector<Range> ranges;
  {
    MutexLock lock(set_.mutex);
    for (const auto& segment : set_.segments) {
      if (segment->last < from) continue;
      ranges.push_back({segment, segment->search_start(from), segment->end});
    }
  }
  bool visited = false;
  for (const Range& range : ranges) {
    auto file = open_segment(range.segment);
    // Retention may remove leading segments meanwhile, but a gap after the first visit is an error.
    if (file.has_error() && file.error().code == Errc::not_found && !visited) continue;
    TRY(file);
    RecordWalker walker(*file, range.segment->header.salt, range.from, range.end);
    for (;;) {
      TRY_ASSIGN(const auto item, walker.next());
      if (!item) break;
      if (item->header.info.pos.txid < from) continue;
      visited = true;
      if (!visit(Handle{item->header.info, *file, item->offset + kRecordHeaderSize})) return {};
    }
  }
  return {};
}

Result<RecordLocation> ChangeLogReader::locate(Txid txid) {
  std::shared_ptr<Segment> segment;
  {
    MutexLock lock(set_.mutex);
    if (const RecordLocation* cached = set_.cache.find(txid)) return *cached;
    segment = set_.segment_of(txid);
  }
  if (!segment)
    return make_error(Errc::not_found, fmt::format("TXID {} is not in change log {}", txid, set_.dir));
  TRY(build_index(segment, txid));
  TRY_ASSIGN(auto file, open_segment(segment));
  std::uint64_t from = 0;
  std::uint64_t end = 0;
  {
    MutexLock lock(set_.mutex);
    from = set_.cache.search_start(segment, txid);
    end = segment->end;
  }
  RecordWalker walker(file, segment->header.salt, from, end);
  for (;;) {
    TRY_ASSIGN(const auto item, walker.next());
    if (!item) break;
    const RecordInfo& info = item->header.info;
    if (info.pos.txid < txid) continue;
    MutexLock lock(set_.mutex);
    set_.cache.remember(
        {segment, file, info.pos.txid.next(), log_format::record_end(item->offset, info.length)});
    return RecordLocation{info, file, item->offset};
  }
  return make_error(Errc::not_found, fmt::format("TXID {} is not in change log {}", txid, set_.dir));
}

Result<std::shared_ptr<File>> ChangeLogReader::open_segment(const std::shared_ptr<Segment>& segment) {
  {
    MutexLock lock(set_.mutex);
    if (auto file = segment->file.lock()) return file;
  }
  TRY_ASSIGN(auto opened, set_.fs.open(segment->path, {}));  // Errc::not_found: removed by retention
  std::shared_ptr<File> file = std::move(opened);
  MutexLock lock(set_.mutex);
  segment->file = file;
  return file;
}

// Prepends the records that open() skipped to the index, if a search for `txid` needs them.
Result<void> ChangeLogReader::build_index(const std::shared_ptr<Segment>& segment, Txid txid) {
  std::uint64_t end = 0;
  {
    MutexLock lock(set_.mutex);
    if (segment->unindexed == 0 || (!segment->index.empty() && txid >= segment->index.front().min)) return {};
    end = std::min(segment->unindexed, segment->end);
  }
  TRY_ASSIGN(auto file, open_segment(segment));
  Segment scanned;
  RecordWalker walker(file, segment->header.salt, kSegmentHeaderSize, end);
  for (;;) {
    TRY_ASSIGN(const auto item, walker.next());
    if (!item) break;
    scanned.note_record(item->header, item->offset);
  }
  MutexLock lock(set_.mutex);
  if (std::exchange(segment->unindexed, 0) == 0) return {};
  segment->index.insert(segment->index.begin(), scanned.index.begin(), scanned.index.end());
  segment->joined.insert(segment->joined.begin(), scanned.joined.begin(), scanned.joined.end());
  return {};
}

Result<ChangeLog::Handle> ChangeLogReader::join_records(const RecordLocation& first) {
  std::vector<ltx::CompactorInput> inputs;
  RecordInfo info = first.info;
  RecordLocation record = first;
  for (;;) {
    if (is_complete(info, record.info)) inputs.clear();
    inputs.push_back({ltx::file_source(record.file, record.offset + kRecordHeaderSize), record.info.length});
    info = record.info;
    {
      MutexLock lock(set_.mutex);
      if (!set_.is_joined(info.pos.txid.next())) break;
    }
    TRY_ASSIGN(record, locate(info.pos.txid.next()));
  }
  info.pre = first.info.pre;
  info.min_txid = first.info.min_txid;
  info.length = 0;
  TRY_ASSIGN(auto made, unnamed_file());
  const std::shared_ptr<File> file = std::move(made);
  const auto append = [&](ByteView bytes) -> Result<void> {
    TRY(file->write_at(info.length, bytes));
    info.length += bytes.size();
    return {};
  };
  TRY(ltx::compact(inputs, false, append, &info.pre));
  return Handle{info, file, 0};
}

Result<std::unique_ptr<File>> ChangeLogReader::unnamed_file() {
  const std::string path = set_.dir + "/" + kJoinedName;
  MutexLock files(set_.directory_mutex);  // reserves the name and prevents removal of the directory
  TRY_ASSIGN(auto file, set_.fs.open(path, {.write = true, .create = true, .exclusive = true}));
  TRY(set_.fs.unlink(path));
  return file;
}

}  // namespace sluice::storage
