// Capture of one WAL database by its tail (DESIGN §3). How it decides what is committed, and why each rule is
// there, stands in docs/ARCHITECTURE.md, "Capture from a WAL".
#pragma once

#include <atomic>
#include <memory>
#include <optional>
#include <vector>

#include "fuse/capture/capture.h"
#include "fuse/capture/commit.h"
#include "fuse/capture/counters.h"
#include "fuse/capture/pages_ahead.h"
#include "fuse/capture/shm_view.h"
#include "fuse/capture/wal_overlay.h"
#include "storage/database.h"
#include "storage/sqlite/wal_reader.h"

namespace sluice::fuse {

/// Why capture runs. Gates must not let the operation go on unless everything committed is captured.
enum class Reason {
  tail,      ///< the poller saw a new header, or somebody asked for the position
  backfill,  ///< gate: the database file is about to be written or to get another size
  gate,      ///< gate: WAL truncation or removal, or a fsync
};

/// Everything here needs the database's commit lock, but what says otherwise.
class WalCapture {
 public:
  WalCapture(storage::Database& database, NodeId node, const CaptureOptions& options,
             CaptureCounters& counters, PagesAhead& ahead);

  /// The database file, for pages that are not in the WAL. Set before anything else; replaced when the name
  /// gets another file.
  void set_database_file(std::shared_ptr<const File> file) {
    has_database_file_ = file != nullptr;
    database_file_ = std::move(file);
  }
  void set_wal(std::shared_ptr<File> wal);  ///< nullptr: removed
  void set_shm(std::shared_ptr<const ShmView> shm);
  /// An -shm file exists. While it does and set_shm has not been called for it, liveness is unknown.
  void set_shm_present(bool present);
  /// Until somebody connects again: the last process has removed the -shm, and is about to remove the WAL.
  /// What it had not published when it was captured (by a process that died) goes with it.
  void end_with_index() { ended_with_index_ = true; }
  void begin_again() { ended_with_index_ = false; }
  bool is_live() const { return liveness() == Liveness::live; }
  bool has_wal() const { return wal_ != nullptr; }
  bool shm_present() const {
    return shm_present_.load(std::memory_order_relaxed);
  }  ///< thread-safe without the lock
  /// Is it no news that somebody has opened this file of the database? Thread-safe without the commit lock.
  bool expects(FileKind file) const EXCLUDES(files_mutex_);
  bool needs_shm_view() const { return wal_ != nullptr && shm_present() && shm_ == nullptr; }
  const std::shared_ptr<File>& wal_file() const { return wal_; }
  const std::shared_ptr<const ShmView>& shm_view() const { return shm_; }

  /// Starts at the position the last change set recorded (at start-up), to be checked by the next capture.
  void resume(const sqlite::WalPosition& position);
  /// The database was deleted or replaced: nothing of the WAL is known.
  void forget();

  /// Captures what is committed. An error at a gate means: refuse the operation.
  Result<void> capture(Reason reason);

  /// Is there something to capture, as far as a cheap look tells? (For the poller.)
  Result<bool> pending();
  /// Frames behind what is captured: of a transaction that is being written, or was rolled back after it had
  /// spilled.
  bool has_frames_ahead() const;

  /// Before -shm or -wal go: notes whether everything captured was backfilled.
  void note_backfilled();
  /// Does the database lose nothing without its WAL?
  bool is_all_in_file() const;
  /// After the WAL file went: if frames were lost that the database file does not have, makes the difference
  /// a change set.
  Result<void> after_wal_removal(FunctionRef<Result<std::uint32_t>()> page_count_of_file);

  /// Content of the page as of the database's position; `out` is one page.
  Result<void> read_page(Pgno pgno, ByteSpan out);
  /// What SQLite would read now, whole: compares every page and makes one change set of the differences.
  /// Errc::unsupported: the file is no database; nothing has changed. After any other error capture() makes
  /// it again, before all else.
  Result<void> reconcile(std::string_view why);
  bool owes_comparison() const { return compare_again_; }
  /// All of the database was compared in another way.
  void comparison_made() { compare_again_ = false; }

  /// What is captured goes on behind frames without salts (SQLite's savepoint bug), where a recovery would
  /// end. Nobody has recovered yet: until then the commits can be kept (repair_wal.cc).
  bool is_unsalted() const { return unsalted_ != 0; }
  /// After resume(), nobody connected: makes is_unsalted() true if it is so.
  Result<void> look_for_unsalted();
  /// Has the WAL, up to position(), the pages that were captured? Proven by their checksums.
  Result<bool> holds_captured_pages();
  /// Writes what is captured, and the commits behind it, to `to`, with salts and checksums.
  Result<void> write_salted(File& to);

  // Gated commits (wal_gate.cc).
  /// The transaction whose last frame is whole in the WAL once `data` is written at `offset`, by the number
  /// of that frame; 0: none. Asked before the write. Errc::not_found: there is no WAL. Thread-safe without
  /// the commit lock.
  Result<std::uint32_t> commit_ended_by(std::uint64_t offset, ByteView data) const EXCLUDES(files_mutex_);
  /// Makes a change set of the transaction that ends with frame `last`. Nobody sees it yet, and its writer
  /// waits until release_writer(). If it is published in the end nothing more happens; if not, a following
  /// change set takes it back.
  Result<void> capture_unpublished(std::uint32_t last);
  /// Before the write that ends the transaction. False: its writer has a private wal-index.
  bool hold_writer() {
    writer_waits_ = true;
    return liveness() == Liveness::live;
  }
  void release_writer() { writer_waits_ = false; }
  /// From now on the caller holds SQLite's write lock: what was not published yet never will be.
  void exclude_writers() { writers_excluded_ = true; }
  /// What was captured is not in the WAL that clients see, and was not compared yet.
  bool is_behind() const { return behind_since_ != MonotonicTime{}; }
  bool has_unpublished() const { return unpublished_.has_value() || writer_waits_; }

  const sqlite::WalPosition& position() const { return position_; }
  /// Up to here the WAL has what is in the log.
  const sqlite::WalPosition& logged_position() const { return unpublished_ ? unpublished_->end : position_; }
  /// False: nothing of what is captured is in the WAL.
  bool holds_captured() const { return wal_ != nullptr && header_known_ && logged_position().frame != 0; }
  /// Last commit that the file holds now, captured or not, published or not; nullopt if that cannot be told.
  /// `known`: a commit that it has held since. Thread-safe without the commit lock.
  std::optional<sqlite::WalPosition> end_of_chain(const sqlite::WalPosition& known) const
      EXCLUDES(files_mutex_);

 private:
  struct Entry {
    std::uint32_t pgno;
    std::uint32_t frame;
  };
  struct Batch {
    std::vector<Entry> entries;  ///< newest frame of each page, ascending by page
    std::uint32_t commit = 0;
    sqlite::WalPosition end;
    Bytes frames;  ///< content from frame `first_frame` on, if it fits in memory
    std::uint32_t first_frame = 0;
  };

  /// Frames that follow each other, read at once.
  struct FrameRun {
    Bytes bytes;
    std::uint32_t first = 0;
    std::uint32_t count = 0;
    bool has(std::uint32_t frame) const { return frame >= first && frame - first < count; }
  };

  /// A change set that no index vouches for, and no recovery has found.
  struct Unpublished {
    std::vector<Entry> entries;  ///< newest frame of each page, ascending by page
    std::uint32_t commit = 0;    ///< pages of the database without it
    sqlite::WalPosition end;
  };

  Liveness liveness() const;
  Result<void> begin_unpublished(const sqlite::WalHeader& header, std::uint32_t last);
  Result<void> begin_unindexed(const sqlite::WalHeader& header, std::uint32_t last);
  Result<sqlite::FrameHeader> frame_header(std::uint32_t frame) const;
  Result<bool> settle_unpublished(const sqlite::WalIndexHeader& live);
  Result<void> take_back();
  Result<void> capture_live(const IndexState& index, Reason reason);
  bool has_lost_all(const sqlite::WalIndexHeader& live) const;
  Result<void> capture_dead(Reason reason);
  Result<bool> unsalted_frame(std::uint32_t frame) const;
  Result<bool> chain_continues(const sqlite::WalHeader& header);
  Result<void> check_chain_after_death(const sqlite::WalHeader& header);
  Result<void> switch_generation(sqlite::Salts salts);
  Result<void> adopt_header(const sqlite::WalHeader& header);
  Result<void> read_frames(std::uint32_t upto, const sqlite::WalIndexHeader& index, Batch& batch);
  Result<bool> check_frame(const std::byte* frame, std::uint32_t number, sqlite::WalChecksum& running);
  static void keep_newest(std::vector<Entry>& entries);
  Result<void> commit(Batch& batch, Reason reason);
  Result<void> read_run(const std::vector<Entry>& entries, std::size_t at, FrameRun& run);
  Result<void> read_frame_page(std::uint32_t frame, ByteSpan out, bool* overwritten);
  Result<void> read_file_page(Pgno pgno, ByteSpan out);
  bool read_ahead(Pgno pgno, Checksum known, ByteSpan out);
  void forget_file_run();
  Result<void> read_logical(Pgno pgno, ByteSpan out);
  struct Content {
    std::vector<Entry> entries;  ///< newest frame of each page
    std::uint32_t commit = 0;    ///< of the last transaction in the WAL; 0: no frames
    sqlite::WalPosition end;
  };
  Result<Content> current_content();
  Result<void> compare_all();
  Error alarm(std::string message);
  std::size_t frame_size() const { return header_.page_size + sqlite::kWalFrameHeaderSize; }

  storage::Database& database_;
  const NodeId node_;
  const CaptureOptions& options_;
  CaptureCounters& counters_;
  PagesAhead& ahead_;

  std::shared_ptr<const File> database_file_;
  mutable Mutex files_mutex_;  ///< held, too, when wal_ and shm_ change; after the commit lock
  std::shared_ptr<File> wal_;
  std::shared_ptr<const ShmView> shm_;
  std::atomic<bool> shm_present_{false};
  std::atomic<bool> has_database_file_{false};
  std::atomic<bool> ended_with_index_{false};

  sqlite::WalHeader header_;                     ///< of the generation of position_
  sqlite::WalPosition position_;                 ///< captured up to here
  bool header_known_ = false;                    ///< header_ was read for position_.salts
  std::optional<sqlite::WalPosition> previous_;  ///< generation before: recovery can go back to it
  bool zero_salt_seen_ = false;  ///< in this generation: the chain of checksums has a hole that SQLite made
  std::uint32_t unsalted_ =
      0;  ///< first frame at which a recovery would end, although more is captured; 0: none
  std::optional<Unpublished> unpublished_;
  bool writers_excluded_ = false;
  bool writer_waits_ = false;  ///< unpublished_ cannot be published now
  bool was_live_ = false;
  bool all_backfilled_ = false;
  bool compare_again_ = false;    ///< reconcile() failed half-way: position_ says nothing
  MonotonicTime behind_since_{};  ///< when the live index was first seen behind position_; zero: it is not
  WalOverlay overlay_;
  Batch batch_;
  Bytes page_buffer_;
  Bytes file_run_;  ///< pages of the database file from file_run_first_ on, for read_page()
  std::uint32_t file_run_first_ = 0;
  std::uint32_t last_read_ = 0;
};

}  // namespace sluice::fuse
