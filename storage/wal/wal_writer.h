// Appends change sets to a live database's WAL and publishes them in the wal-index, as a SQLite writer would.
//
// One change set: begin(), add() for each page, reserve(), seal(), then publish() or cancel(). Frames go to
// the file as they come, beyond the published mxFrame, unseen by readers; the frame that carries the commit
// is written by seal(), once the change set is known to be good. publish() touches memory only.
//
//   the writer                               a reader
//   pwrite frames (same page cache)
//   page numbers, hash slots (release)
//   header copy [1]
//   full barrier
//   header copy [0]                          copy [0], barrier, copy [1]: equal -> mark, pages up to mxFrame
//
// The steps and their barriers are SQLite's (wal.c: walIndexAppend, walIndexWriteHdr, walRestartLog).
#pragma once

#include <cstdint>
#include <deque>
#include <memory>
#include <optional>
#include <vector>

#include "base/mutex.h"
#include "storage/types/ids.h"
#include "storage/wal/live_files.h"
#include "storage/wal/live_index.h"

namespace sluice::storage {

struct WalWriterOptions {
  bool hold_write_locks = false;  ///< keep WRITE and CKPT between change sets
  int lock_wait_ms = 5000;
  /// With `hold_write_locks`, clients get WRITE between change sets. The mount must refuse their writes to
  /// the WAL.
  bool lend_write_lock = false;
};

/// The last frame of an applied change set, and the database's state after it.
struct AppliedMark {
  std::uint32_t frame = 0;
  Pos pos;
  std::uint32_t page_count = 0;
};

/// One thread applies; view() and reached() may be called beside it.
class WalWriter {
 public:
  /// Initializes a new or invalid wal-index for a database of `page_count` pages at `pos`, or adopts existing
  /// frames (see adopted_frames()). `files` must have -wal and -shm open.
  static Result<std::unique_ptr<WalWriter>> attach(LiveFiles& files, LiveIndex& index,
                                                   std::uint32_t page_size, std::uint32_t page_count,
                                                   const Pos& pos, const WalWriterOptions& options);
  /// Continues from an existing wal-index, repairing any interrupted update. The write locks must have been
  /// held since its last writer (LiveFiles::inherited()). Holds WRITE until publish() or cancel().
  /// Errc::corrupt if the wal-index has to be rebuilt.
  static Result<std::unique_ptr<WalWriter>> resume(LiveFiles& files, LiveIndex& index,
                                                   const WalWriterOptions& options);
  /// For a wal-index that a Replacement has to rebuild. Keeps WRITE, which the caller holds, until then.
  static std::unique_ptr<WalWriter> block(LiveFiles& files, LiveIndex& index, std::uint32_t page_size,
                                          const WalWriterOptions& options);
  /// Records that the published content is the database at `pos`.
  void note_position(const Pos& pos, std::uint32_t page_count) EXCLUDES(mutex_);
  ~WalWriter();

  /// True if attach() found frames. The position is then unknown until every page has been rewritten.
  bool adopted_frames() const { return adopted_frames_; }

  /// Takes WRITE, or fails with Errc::busy. Errc::internal if another process wrote frames, unless `adopt`.
  Result<void> begin(bool adopt);
  /// Adopts frames that clients have published. Repairs a torn header. Call it between change sets, with
  /// WRITE held.
  Result<void> catch_up();
  /// Everything is backfilled, so that the WAL could start over.
  Result<bool> restart_due() const;
  /// Starts the WAL over if no reader uses it. Commit lock held, no backfill running.
  Result<void> try_restart();
  Result<void> add(Pgno pgno, ByteView page);
  std::uint32_t frames_added() const { return static_cast<std::uint32_t>(pages_.size()); }
  /// Grows the wal-index for the added frames. Makes a FUSE request, so the commit lock must not be held.
  Result<void> reserve();
  /// Writes the buffered frames, the last one as a commit frame. Does nothing if none were added.
  Result<void> seal(std::uint32_t commit);
  /// Publishes the frames and releases WRITE. After an error the wal-index is unusable for writing, and
  /// readers see the previous state.
  Result<void> publish(const Pos& pos, std::uint32_t commit);
  /// Discards the added frames and releases WRITE.
  void cancel();

  /// Makes publish() and cancel() keep WRITE until release_deferred(). A client with a read-only -shm that
  /// saw a half-written header retries only if it then finds WRITE locked; otherwise its statement fails.
  void defer_release() { release_deferred_ = true; }
  void release_deferred();

  /// Invalidates unpublished frames before a promotion, so that SQLite's recovery cannot find them.
  Result<void> end_frames();

  struct View {
    sqlite::WalIndexHeader header;  ///< as published
    std::uint32_t page_size = 0;
  };
  View view() const EXCLUDES(mutex_);
  /// The newest change set that is complete at `frame`; nullopt while the content is not known.
  std::optional<AppliedMark> reached(std::uint32_t frame) const EXCLUDES(mutex_);

  /// For a replacement: all locks of the wal-index are held by the caller (see replacement.h).
  Result<void> start_over(std::uint32_t page_size, std::uint32_t page_count, const Pos& pos,
                          sqlite::Salts salts, std::uint32_t checkpoint_sequence) EXCLUDES(mutex_);
  std::uint32_t next_checkpoint_sequence() const { return sequence_ + 1; }
  bool lends_write_lock() const { return options_.lend_write_lock; }
  bool holds_write_locks() const { return options_.hold_write_locks; }

 private:
  WalWriter(LiveFiles& files, LiveIndex& index, const WalWriterOptions& options);
  /// True if a client may be waiting for the write lock. Any change of the header would outdate its snapshot,
  /// so the header changes only with the content.
  bool keeps_snapshots() const { return files_.access().serves_locks(); }
  Result<void> repair_index();
  Result<void> init_index(std::uint32_t page_size, std::uint32_t page_count, const Pos& pos);
  Result<void> init_checkpoint_info();
  Result<void> adopt_header(const sqlite::WalIndexHeader& found);
  Result<void> start_frames();
  void finish_frame(std::uint32_t commit);
  Result<void> flush();
  void add_mark(const AppliedMark& mark) REQUIRES(mutex_);
  void release();

  LiveFiles& files_;
  LiveIndex& index_;
  const WalWriterOptions options_;
  bool adopted_frames_ = false;

  // The applying thread's.
  sqlite::WalIndexHeader published_;  ///< as last published
  std::uint32_t page_size_ = 0;
  std::uint32_t sequence_ = 0;  ///< of the WAL's header
  bool locked_ = false;
  bool release_deferred_ = false;
  bool started_ = false;
  bool needs_salts_ = false;  ///< the empty WAL's salts may be those of frames that are still in the file
  sqlite::WalHeader wal_;
  sqlite::WalChecksum checksum_;  ///< after the last finished frame
  Bytes buffer_;                  ///< frames not yet written; the last is not finished
  std::size_t used_ = 0;
  std::size_t open_frame_ = 0;  ///< where in buffer_, while frame_open_
  bool frame_open_ = false;
  std::uint64_t write_at_ = 0;  ///< file offset of buffer_[0]
  std::vector<std::uint32_t> pages_;

  mutable Mutex mutex_{"WalWriter"};
  View view_ GUARDED_BY(mutex_);
  std::optional<AppliedMark> base_ GUARDED_BY(mutex_);  ///< content of the database file before frame 1
  std::deque<AppliedMark> marks_ GUARDED_BY(mutex_);    ///< ascending
};

}  // namespace sluice::storage
