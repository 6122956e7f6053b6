// The change log of one database: append-only segments of records {epoch, TXID range, length, CRC, LTX
// image}. See docs/internals/formats.md.
//
// One thread appends at a time, under the database's commit lock. Syncs, reads and retention run
// concurrently.
#pragma once

#include <cerrno>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>

#include "base/function_ref.h"
#include "base/latency_histogram.h"
#include "base/os.h"
#include "storage/log/log_mark.h"
#include "storage/sqlite/wal_format.h"
#include "storage/types/database_state.h"

namespace sluice::storage {

/// A record's metadata. `pos.txid` is its max TXID.
struct RecordInfo : ChangeSetHeader {
  Txid min_txid{};            ///< == pre.txid + 1
  bool base = false;          ///< no image: the database file holds the content at `pos` (see append_base)
  sqlite::WalPosition wal{};  ///< primary: position in the WAL after this change set (zero if not from a WAL)
};

/// The base record that restarts a log at `state`.
inline RecordInfo base_record(const DatabaseState& state) {
  return {{state}, Txid(0), true};
}

/// True if stored data is unreadable or corrupt, so that a retry cannot help.
inline bool is_damage(const Error& error) {
  return error.code == Errc::corrupt || error.sys_errno == EIO;
}

struct ChangeLogOptions {
  std::uint64_t segment_size = 64u << 20;  ///< a segment is sealed at the first record end past this, bytes
  /// open() skips the images up to this TXID, which the page checksums' checkpoint proves durable.
  Txid known_durable{};
  /// Left by the previous process in this boot. If the log has the marked record, open() reads from there.
  std::optional<LogMark> mark{};
  LatencyHistogram* sync_latency = nullptr;  ///< optional; outlives the log
};

struct RetentionPolicy {
  std::int64_t max_age_ms = 10 * 60 * 1000;
  std::uint64_t max_bytes = std::uint64_t{1} << 30;
};

class ChangeLog {
 public:
  /// Opens or creates the log in `dir`, verifies the last segment and truncates a torn tail. Errc::corrupt:
  /// an earlier record is damaged, or the segments are not contiguous. Records are normally not synced,
  /// because a node can have thousands of logs: released() covers those known to be durable, and sync()
  /// covers the rest.
  static Result<std::unique_ptr<ChangeLog>> open(FileSystem& fs, std::string dir, ChangeLogOptions options);
  /// A log as remove_files() leaves it. Does no I/O.
  static std::unique_ptr<ChangeLog> without_files(FileSystem& fs, std::string dir,
                                                  const ChangeLogOptions& options,
                                                  const DatabaseState& state);
  ~ChangeLog();

  /// Last record, if any.
  std::optional<RecordInfo> last() const;
  /// After open(): the record of ChangeLogOptions::mark, if it is in this log and the log can be trusted.
  std::optional<RecordInfo> marked() const;
  /// Appender only. Marks the last record if `step` bytes were appended or verified since the previous mark.
  std::optional<LogMark> mark(std::uint64_t step);
  /// The smallest readable TXID: t + 1 after a base record at t, and last + 1 if the log has no change sets.
  Txid first_readable() const;
  /// The highest TXID that may leave the node (I2): released(), excluding held records.
  Txid sendable() const;
  /// The highest TXID that sync() has released: both the record and its source data are durable.
  Txid released() const;
  /// Excludes records from `first` on from sendable() while their commit is uncertain. An earlier hold
  /// remains.
  void hold(Txid first);
  /// True if there was a hold.
  bool release_hold();
  std::uint64_t size_bytes() const;
  /// The last TXID before the segment that takes the appends.
  Txid last_sealed() const;

  /// To append a record, call begin_append, append_bytes repeatedly, then finish_append or abort_append.
  /// Readers and recovery see the record only after finish_append, which ignores `info.length`.
  Result<void> begin_append();
  Result<void> append_bytes(ByteView bytes);
  Result<void> finish_append(const RecordInfo& info);
  void abort_append();

  /// Removes all records and restarts the log at `info.pos`, whose content is the database file. The base
  /// record is durable on return. It is also released, unless `info.wal` places part of the content in a WAL;
  /// then sync() releases it. An error after the point of no return fails the log until the next open().
  Result<void> append_base(RecordInfo info);

  /// Makes all earlier appends durable, releases them up to `content` (default: all) and returns released().
  /// The caller guarantees that their source data is durable (I2); a replica's log has no source. Concurrent
  /// callers share one fdatasync. If that fails, every later sync and append returns the error, because a
  /// retried fsync reports success for lost pages.
  Result<Txid> sync(std::optional<Txid> content = std::nullopt);
  /// Makes all earlier appends durable without releasing them.
  Result<void> flush();

  /// Releases the records up to `upto` after the caller has synced the whole file system.
  void note_durable(Txid upto);
  /// Appender only. Frees the buffers and the preallocated disk space of an idle log.
  Result<void> rest();

  /// A record and its image. Reads fail with Errc::not_found if retention has removed the segment and its
  /// idle descriptor has been evicted (base/os.h).
  struct Handle {
    RecordInfo info;
    std::shared_ptr<const File> file;
    std::uint64_t offset = 0;  ///< of the image in `file`
  };
  /// The record that contains `txid`. Errc::not_found: it was removed, is not written yet, or is a base.
  Result<Handle> find(Txid txid) const;
  /// The position after `txid`, if a record (or base) ends exactly there.
  std::optional<Pos> position_at(Txid txid) const;
  /// Visits records with max TXID >= from, oldest first, until the visitor returns false.
  Result<void> for_each(Txid from, FunctionRef<bool(const Handle&)> visit) const;

  /// Removes the sealed segments that exceed `policy` and lie entirely below `keep_from`, and returns their
  /// number. The last segment is never removed. The log stays contiguous after an error.
  Result<std::size_t> retain(const RetentionPolicy& policy, Txid keep_from, std::int64_t now_ms);

  /// Appender only. Deletes the directory, and keeps only a base record at `state`, in memory; none for TXID
  /// 0. The next append creates the files again. The caller must have stored `state` elsewhere.
  Result<void> remove_files(const DatabaseState& state);
  /// Closes and deletes all files. Later appends and syncs fail.
  Result<void> remove_all();

 private:
  struct Impl;
  explicit ChangeLog(std::unique_ptr<Impl> impl);
  std::unique_ptr<Impl> impl_;
};

}  // namespace sluice::storage
