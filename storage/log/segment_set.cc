#include "storage/log/segment_set.h"

#include <utility>

#include "base/check.h"

namespace sluice::storage {

std::shared_ptr<Segment> SegmentSet::segment_of(Txid txid) const {
  const auto after = std::upper_bound(segments.begin(), segments.end(), txid,
                                      [](Txid value, const auto& s) { return value < s->header.first; });
  if (after == segments.begin()) return nullptr;
  const auto& segment = *std::prev(after);
  return txid <= segment->last ? segment : nullptr;
}

bool SegmentSet::is_joined(Txid txid) const {
  const auto segment = segment_of(txid);
  return segment && std::binary_search(segment->joined.begin(), segment->joined.end(), txid);
}

Txid SegmentSet::sendable() const {
  Txid upto = held && *held <= released ? Txid(held->value() - 1) : released;
  while (is_joined(upto.next())) upto = Txid(upto.value() - 1);
  return upto;
}

/// Takes the oldest segment out of the list if it exceeds `policy`. The caller deletes the file.
std::shared_ptr<Segment> SegmentSet::take_expired(const RetentionPolicy& policy, Txid keep_from,
                                                  std::int64_t now_ms) {
  MutexLock lock(mutex);
  if (segments.size() <= 1) return nullptr;
  std::uint64_t total = 0;
  for (const auto& segment : segments) total += segment->end;
  const std::shared_ptr<Segment> oldest = segments.front();
  const bool too_old = now_ms - oldest->last_timestamp_ms > policy.max_age_ms;
  if (oldest->last >= keep_from || !(too_old || total > policy.max_bytes)) return nullptr;
  CHECK(segments[1]->header.previous.has_value());  // position_at() needs it for the new first segment
  segments.erase(segments.begin());
  cache.evict(oldest, segments.front()->header.first);
  return oldest;
}

Result<std::size_t> SegmentSet::retain(const RetentionPolicy& policy, Txid keep_from, std::int64_t now_ms) {
  MutexLock files(directory_mutex);
  std::size_t count = 0;
  while (const auto oldest = take_expired(policy, keep_from, now_ms)) {
    const Result<void> unlinked = unlink_if_exists(fs, oldest->path);
    if (unlinked.has_error()) {
      // Restore it: removing the next segment would leave a gap, which open() treats as corruption.
      MutexLock lock(mutex);
      segments.insert(segments.begin(), oldest);
      return unlinked.error();
    }
    // Sync each removal, so that a crash leaves a contiguous suffix of the log.
    TRY(fs.sync_directory(dir));
    ++count;
  }
  return count;
}

Result<void> SegmentSet::remove_segments(const std::vector<std::shared_ptr<Segment>>& old,
                                         const std::string& keep) {
  for (const auto& segment : old) {
    if (segment->path == keep) continue;  // the new one was renamed over it
    TRY(unlink_if_exists(fs, segment->path));
    // Sync each removal, so that a crash leaves a contiguous suffix of the log.
    TRY(fs.sync_directory(dir));
  }
  return {};
}

std::vector<std::shared_ptr<Segment>> SegmentSet::forget_files(const DatabaseState& state) {
  CHECK(state.commit == 0);
  MutexLock lock(mutex);
  cache.clear();
  marked.reset();
  last = state.pos.txid == Txid(0) ? std::nullopt : std::optional(base_record(state));
  durable = released = state.pos.txid;
  ++generation;
  current.reset();
  has_directory = false;
  synced.notify_all();
  return std::exchange(segments, {});
}

Result<void> SegmentSet::ensure_directory() {
  if (has_directory) return {};
  TRY(fs.make_directories(dir));
  TRY(fs.sync_directory(parent_directory(dir)));
  has_directory = true;
  return {};
}

Result<void> SegmentSet::remove_files(const DatabaseState& state) {
  MutexLock files(directory_mutex);
  if (!has_directory) return {};
  TRY(remove_segments(forget_files(state), ""));
  for (const std::string& leftover :
       {std::string("segment.tmp"), std::string(kJoinedName), std::string(kSyncFailed)}) {
    TRY(unlink_if_exists(fs, dir + "/" + leftover));
  }
  TRY(fs.remove_directory(dir));
  return fs.sync_directory(parent_directory(dir));
}

}  // namespace sluice::storage
