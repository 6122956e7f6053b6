#pragma once

#include <atomic>

#include "base/mutex.h"
#include "storage/log/record_cache.h"

namespace sluice::storage {

/// Marker file in the log directory: a sync failed, so the page cache may hold data that the disk lacks.
inline constexpr const char* kSyncFailed = "sync-failed";
/// Temporary name of the file in which the reader merges joined records.
inline constexpr const char* kJoinedName = "joined.tmp";

/// The segments of one log and the positions in them, shared by the writer, the syncer and the reader. One
/// mutex guards both, because a base record replaces them atomically.
struct SegmentSet {
  struct Marked {
    std::shared_ptr<Segment> segment;
    MarkedRecord record;
  };

  SegmentSet(FileSystem& file_system, std::string directory) : fs(file_system), dir(std::move(directory)) {}

  Txid last_txid() const REQUIRES(mutex) { return last ? last->pos.txid : Txid(0); }
  std::shared_ptr<Segment> segment_of(Txid txid) const REQUIRES(mutex);
  /// True if the last record is held, so that the next record must be joined to it.
  bool continues_held() const REQUIRES(mutex) { return held && last && last->pos.txid >= *held; }
  /// True if the record that begins with `txid` leaves the node only together with its predecessor.
  bool is_joined(Txid txid) const REQUIRES(mutex);
  /// See ChangeLog::sendable().
  Txid sendable() const REQUIRES(mutex);
  Error removed() const { return make_error(Errc::not_found, "change log " + dir + " was removed"); }

  Result<std::size_t> retain(const RetentionPolicy& policy, Txid keep_from, std::int64_t now_ms)
      EXCLUDES(directory_mutex, mutex);
  /// See ChangeLog::remove_files(). forget_files() changes only the memory, and returns the former segments.
  Result<void> remove_files(const DatabaseState& state) EXCLUDES(directory_mutex, mutex);
  std::vector<std::shared_ptr<Segment>> forget_files(const DatabaseState& state) EXCLUDES(mutex);
  /// Reverses remove_files() for the directory. Durable.
  Result<void> ensure_directory();
  /// Deletes the files of `old`, except the path `keep`.
  Result<void> remove_segments(const std::vector<std::shared_ptr<Segment>>& old, const std::string& keep)
      REQUIRES(directory_mutex);

  FileSystem& fs;
  const std::string dir;
  std::atomic<bool> has_directory{true};
  std::shared_ptr<File> current;  ///< the last segment; set under `mutex`, read without it by the appender

  /// Serializes the removal of segments, whose names a new file may reuse. Held during file I/O.
  Mutex directory_mutex{"SegmentSet.directory"};
  mutable Mutex mutex{"SegmentSet"};
  CondVar synced;  ///< notified when a sync ends or `generation` changes
  std::vector<std::shared_ptr<Segment>> segments GUARDED_BY(mutex);  ///< oldest first
  std::optional<RecordInfo> last GUARDED_BY(mutex);
  RecordCache cache GUARDED_BY(mutex);
  Txid durable GUARDED_BY(mutex);                      ///< the log is on disk up to here
  Txid released GUARDED_BY(mutex);                     ///< see ChangeLog::released(); at most `durable`
  std::optional<Txid> held GUARDED_BY(mutex);          ///< first record that sendable() excludes
  std::uint64_t durable_offset GUARDED_BY(mutex) = 0;  ///< in `current`
  std::uint64_t generation GUARDED_BY(mutex) = 0;      ///< incremented by each base record
  std::optional<Marked> marked GUARDED_BY(mutex);      ///< the record of ChangeLogOptions::mark
  std::uint64_t unmarked GUARDED_BY(mutex) = 0;        ///< bytes of records since the last mark
  std::optional<Error> failed GUARDED_BY(mutex);       ///< permanent

 private:
  std::shared_ptr<Segment> take_expired(const RetentionPolicy& policy, Txid keep_from, std::int64_t now_ms)
      EXCLUDES(mutex);
};

}  // namespace sluice::storage
