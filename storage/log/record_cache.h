#pragma once

#include <algorithm>
#include <deque>

#include "storage/log/change_log_segment.h"

namespace sluice::storage {

struct RecordLocation {
  RecordInfo info;
  std::shared_ptr<File> file;
  std::uint64_t offset = 0;  ///< of the record header
};

/// Remembers the newest records of a log and the positions of its sequential readers. Not thread-safe.
class RecordCache {
 public:
  /// The record that a sequential reader will ask for next. Keeps the segment's file open.
  struct Cursor {
    std::shared_ptr<Segment> segment;
    std::shared_ptr<File> file;
    Txid next;
    std::uint64_t offset = 0;
  };

  /// `record` must be the last record of the log.
  void add(RecordLocation record) {
    recent_.push_back(std::move(record));
    if (recent_.size() > kMaxRecent) recent_.pop_front();
  }
  const RecordLocation* newest() const { return recent_.empty() ? nullptr : &recent_.back(); }
  /// The record that contains `txid`, or nullptr. Valid until the cache changes.
  const RecordLocation* find(Txid txid) const {
    if (recent_.empty() || txid < listed_txid(recent_.front().info)) return nullptr;
    const auto it =
        std::lower_bound(recent_.begin(), recent_.end(), txid,
                         [](const RecordLocation& r, Txid value) { return r.info.pos.txid < value; });
    return it == recent_.end() ? nullptr : &*it;
  }

  void remember(Cursor cursor) {
    for (Cursor& known : cursors_) {
      if (known.segment != cursor.segment || known.offset > cursor.offset) continue;
      known = std::move(cursor);
      return;
    }
    if (cursors_.size() < kMaxCursors)
      cursors_.push_back(std::move(cursor));
    else
      cursors_[next_cursor_++ % kMaxCursors] = std::move(cursor);
  }
  /// Like Segment::search_start(), but exact if a cursor points to `txid`.
  std::uint64_t search_start(const std::shared_ptr<Segment>& segment, Txid txid) const {
    for (const Cursor& cursor : cursors_)
      if (cursor.segment == segment && cursor.next == txid) return cursor.offset;
    return segment->search_start(txid);
  }

  /// Drops the entries of the oldest segment. The next segment starts at `first`.
  void evict(const std::shared_ptr<Segment>& oldest, Txid first) {
    std::erase_if(cursors_, [&](const Cursor& cursor) { return cursor.segment == oldest; });
    while (!recent_.empty() && listed_txid(recent_.front().info) < first) recent_.pop_front();
  }
  /// Frees everything except the newest record.
  void shrink() {
    if (recent_.size() > 1) recent_.erase(recent_.begin(), std::prev(recent_.end()));
    recent_.shrink_to_fit();
    cursors_.clear();
    cursors_.shrink_to_fit();
  }
  void clear() {
    recent_.clear();
    cursors_.clear();
  }

 private:
  static constexpr std::size_t kMaxRecent = 256;
  static constexpr std::size_t kMaxCursors = 4;
  std::deque<RecordLocation> recent_;
  std::vector<Cursor> cursors_;
  std::size_t next_cursor_ = 0;
};

}  // namespace sluice::storage
