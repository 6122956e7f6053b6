#include "storage/log/change_log_recovery.h"

#include "base/log.h"

namespace sluice::storage {
namespace {

using log_format::kSegmentHeaderSize;

class LogRecovery {
 public:
  LogRecovery(SegmentSet& set, const ChangeLogOptions& options) : set_(set), options_(options) {}

  Result<void> load() {
    TRY_ASSIGN(const auto entries, list_or_make());
    std::vector<Txid> names;
    bool distrusted = false;
    for (const DirEntry& entry : entries) {
      if (const auto first = log_format::parse_segment_name(entry.name)) {
        names.push_back(*first);
      } else if (entry.name == "segment.tmp" || entry.name == kJoinedName) {
        TRY(discard(entry.name));
      } else if (entry.name == kSyncFailed) {
        distrusted = true;
      }
    }
    // The process that created the directory may have crashed before syncing its parent.
    if (names.empty()) TRY(set_.fs.sync_directory(parent_directory(set_.dir)));
    std::sort(names.begin(), names.end());
    TRY(load_segments(names));
    TRY(load_tail(distrusted));
    if (!distrusted) return {};
    TRY(set_.fs.unlink(set_.dir + "/" + kSyncFailed));
    return set_.fs.sync_directory(set_.dir);
  }

  std::uint64_t allocated_end() const { return allocated_end_; }

 private:
  Result<std::vector<DirEntry>> list_or_make() {
    auto entries = set_.fs.list(set_.dir);
    if (entries.has_value() || entries.error().code != Errc::not_found) return entries;
    TRY(set_.fs.make_directories(set_.dir));
    return set_.fs.list(set_.dir);
  }

  Result<void> load_segments(const std::vector<Txid>& names) {
    std::vector<std::shared_ptr<Segment>> found;
    std::uint64_t newest = 0;
    for (const Txid name : names) {
      auto segment = std::make_shared<Segment>();
      segment->path = set_.dir + "/" + log_format::segment_name(name);
      // Appends continue in the last segment.
      const OpenMode mode{.write = name == names.back()};
      TRY_ASSIGN(auto opened, set_.fs.open(segment->path, mode));
      const std::shared_ptr<File> file = std::move(opened);
      if (mode.write) set_.current = file;
      TRY_ASSIGN(segment->header, read_segment_header(*file));
      TRY_ASSIGN(segment->end, file->size());
      segment->unindexed = segment->end;
      newest = std::max(newest, segment->header.generation);
      found.push_back(std::move(segment));
    }
    MutexLock lock(set_.mutex);
    set_.generation = newest;
    for (auto& segment : found) {
      // append_base was interrupted between making its segment and removing the others.
      if (segment->header.generation < newest) {
        TRY(discard(log_format::segment_name(segment->header.first)));
        continue;
      }
      if (!set_.segments.empty()) TRY(join(*segment, *set_.segments.back()));
      set_.segments.push_back(std::move(segment));
    }
    return {};
  }

  /// Recovery does not scan a sealed segment: the header of the next segment records its end.
  Result<void> join(const Segment& next, Segment& before) const {
    const auto& previous = next.header.previous;
    if (!previous || previous->first != before.header.first || before.end < previous->end) {
      return make_error(
          Errc::corrupt,
          fmt::format(
              "change log {}: segment {} does not follow {}, a file is missing or cut short; move the "
              "log directory away to restart the database's history; replicas will then "
              "resynchronise",
              set_.dir, log_format::segment_name(next.header.first),
              log_format::segment_name(before.header.first)));
    }
    before.end = previous->end;
    before.last = previous->last.pos.txid;
    before.last_timestamp_ms = previous->last.timestamp_ms;
    return {};
  }

  /// A mark comes from the same boot, so the records before it are on disk or in the page cache.
  Result<void> find_mark() REQUIRES(set_.mutex) {
    if (!options_.mark) return {};
    const auto it = std::find_if(set_.segments.begin(), set_.segments.end(),
                                 [this](const auto& s) { return s->header.first == options_.mark->segment; });
    if (it == set_.segments.end()) return {};
    Segment& segment = **it;
    std::shared_ptr<const File> file = set_.current;
    if (*it != set_.segments.back()) {
      TRY_ASSIGN(file, set_.fs.open(segment.path, {}));
    }
    TRY_ASSIGN(const auto record, find_marked(*file, segment, *options_.mark));
    if (!record) return {};
    set_.marked = SegmentSet::Marked{*it, *record};
    segment.unindexed = record->offset;
    // In the last segment, recover_tail() indexes the records after the mark.
    const std::uint64_t end = *it != set_.segments.back() ? segment.end : record->end();
    RecordWalker walker(file, segment.header.salt, record->offset, end);
    for (;;) {
      TRY_ASSIGN(const auto item, walker.next());
      if (!item) return {};
      segment.note_record(item->header, item->offset);
    }
  }

  Result<void> load_tail(bool distrusted) {
    MutexLock lock(set_.mutex);
    if (set_.segments.empty()) return {};
    Segment& segment = *set_.segments.back();
    if (set_.current == nullptr || set_.current->path() != segment.path) {
      TRY_ASSIGN(auto file, set_.fs.open(segment.path, {.write = true}));
      set_.current = std::move(file);
    }
    segment.file = set_.current;
    if (!distrusted) TRY(find_mark());
    const MarkedRecord* const start =
        set_.marked && set_.marked->segment == set_.segments.back() ? &set_.marked->record : nullptr;
    if (start == nullptr) segment.unindexed = 0;
    TRY_ASSIGN(const RecoveredTail tail, recover_tail(set_.current, segment, options_.known_durable, start));
    set_.unmarked = tail.end - (start != nullptr ? start->end() : kSegmentHeaderSize);
    if (tail.cut_bytes > 0) {
      LOG_WARN("change log {}: cut {} bytes of unfinished records after TXID {}", segment.path,
               tail.cut_bytes, tail.last ? tail.last->pos.txid : Txid(0));
    }
    segment.end = tail.end;
    allocated_end_ = tail.end;
    if (tail.cut_bytes > 0) {
      TRY(set_.current->truncate(tail.end));
    } else {
      allocated_end_ = tail.size;  // reuse the preallocated space
    }
    if (distrusted) {
      TRY(rewrite(tail.durable_offset, tail.end));
      TRY(set_.current->sync_data());
    }
    set_.last = tail.last;
    if (set_.last) {
      segment.last = set_.last->pos.txid;
      segment.last_timestamp_ms = set_.last->timestamp_ms;
    }
    if (tail.last_offset != 0) set_.cache.add({*set_.last, set_.current, tail.last_offset});
    // The previous process may have crashed between its last write and the sync. Source data is synced before
    // the log, so at most the durable records are released.
    set_.durable = distrusted ? set_.last_txid()
                              : std::max(tail.durable, std::min(options_.known_durable, set_.last_txid()));
    // A roll-over or maintenance may have synced only the log. The mark records the released TXID.
    set_.released = set_.marked ? std::min(set_.durable, options_.mark->released) : set_.durable;
    const bool partly_in_wal = set_.last && set_.last->base && set_.last->wal.frame != 0;  // see append_base
    if (!set_.marked && partly_in_wal) set_.released = Txid(set_.last->pos.txid.value() - 1);
    set_.durable_offset = distrusted ? tail.end : tail.durable_offset;
    return {};
  }

  /// Dirties the pages that a failed sync left unwritten, so that the kernel writes them again.
  Result<void> rewrite(std::uint64_t from, std::uint64_t to) {
    constexpr std::uint64_t kPiece = std::uint64_t{1} << 20;
    Bytes piece;
    for (std::uint64_t at = from; at < to; at += piece.size()) {
      piece.resize(static_cast<std::size_t>(std::min(kPiece, to - at)));
      TRY_ASSIGN(const std::size_t n, set_.current->read_at(at, piece));
      if (n != piece.size()) return make_error(Errc::corrupt, set_.current->path() + " became shorter");
      TRY(set_.current->write_at(at, piece));
    }
    LOG_WARN("change log {}: wrote {} bytes again after a failed sync", set_.current->path(), to - from);
    return {};
  }

  Result<void> discard(const std::string& name) {
    LOG_INFO("change log {}: removing leftover {}", set_.dir, name);
    return set_.fs.unlink(set_.dir + "/" + name);
  }

  SegmentSet& set_;
  const ChangeLogOptions& options_;
  std::uint64_t allocated_end_ = 0;
};

}  // namespace

Result<std::uint64_t> recover_log(SegmentSet& set, const ChangeLogOptions& options) {
  LogRecovery recovery(set, options);
  TRY(recovery.load());
  return recovery.allocated_end();
}

}  // namespace sluice::storage
