#pragma once

#include <map>

#include "storage/capture/commit.h"
#include "storage/capture/durability_tracker.h"
#include "storage/capture/page_reader.h"
#include "storage/capture/pending_commit.h"
#include "storage/capture/rescan_tracker.h"

namespace sluice::storage {

/// The event that starts a capture. At a gate, the file operation must not proceed unless every committed
/// frame has been captured (I1).
enum class Trigger {
  tail,      ///< the tailer saw a new commit, or a caller asked for the position
  backfill,  ///< gate: the database file is about to be written or resized
  gate,      ///< gate: the WAL or -shm is about to be truncated or removed, or a quorum commit begins
};

/// Decides which WAL frames are committed and turns them into change sets. docs/internals/capture.md explains
/// the rules. Needs the commit lock.
class WalCapture {
 public:
  WalCapture(CaptureContext& context, Database& database, DatabaseFiles& files, RescanTracker& rescans,
             FormatTracker& format, DurabilityTracker& durability)
      : context_(context),
        database_(database),
        files_(files),
        rescans_(rescans),
        format_(format),
        durability_(durability) {}

  const WalCursor& cursor() const { return cursor_; }
  PendingCommit& pending() { return pending_; }
  /// The WAL position of the last change set. It is ahead of the cursor while a commit is pending.
  const sqlite::WalPosition& logged_position() const {
    return pending_.frames() != nullptr ? pending_.frames()->end : cursor_.position();
  }
  bool has_logged_frames() const;

  /// True if clients may not see the logged position yet, or may never see it.
  bool is_ahead_of_readers() const { return pending_.frames() != nullptr || may_be_unpublished_; }

  void set_wal(std::shared_ptr<File> wal);  ///< nullptr: removed
  /// Continues at a recorded position, which the next capture verifies.
  void resume(const sqlite::WalPosition& position);
  /// Forgets the position, after the database was deleted or replaced.
  void forget();
  /// Declares that the caller holds SQLite's write lock from now on, so nothing more will be published.
  void exclude_writers() { writers_excluded_ = true; }

  /// Captures the committed frames. After an error at a gate, the caller must reject the file operation.
  Result<void> capture(Trigger trigger);
  /// Captures the unpublished transaction that ends with frame `last`, and leaves its writer marked as
  /// blocked. If the writer does not publish it, a later change set reverts it.
  Result<void> capture_unpublished(std::uint32_t last);
  /// Captures the commits up to `end`, which a client is syncing. The last one may be unpublished. The client
  /// need not be its writer, so that is not marked as blocked.
  Result<void> capture_synced(const sqlite::WalPosition& end);
  /// Compares every page that SQLite would read now with the log, and makes one change set of the
  /// differences. Errc::unsupported: the file is not a database. After any other error, capture() retries the
  /// rescan first.
  Result<void> rescan(std::string_view why);
  /// A cheap test of whether capture() has work to do.
  Result<bool> has_work();
  /// True if it is certain that the log has every published commit.
  bool has_logged_published();
  /// True if frames follow the cursor: those of an open transaction, or of one that spilled and rolled back.
  bool has_uncommitted_frames() const;
  Result<void> read_page(Pgno pgno, ByteSpan out) {
    return pages_.read_verified(pgno, pending_.frames(), out);
  }

  /// Call after a checkpoint has written bytes [begin, end) of the file. Whether it stores page checksums
  /// depends on the client's VFS. Returns true if it did not do as predicted; the next capture then corrects
  /// the log.
  Result<bool> check_backfill(std::uint64_t begin, std::uint64_t end);
  /// Records whether all captured frames are backfilled. Call before the -shm or the frames disappear.
  void note_backfilled();
  /// Enters ShmState::closing. Call after the removal of an -shm that was in use.
  void begin_closing();
  bool is_backfilled() const { return all_backfilled_ || !cursor_.has_frames(); }
  /// True if another program has cut off captured frames, and a client has appended since.
  bool has_hole() const;
  /// True if the WAL has been overwritten with another generation than that of its clients' wal-index.
  bool has_other_generation() const;
  /// True if SQLite's recovery would stop before the cursor, at a frame that SQLite did not write like that.
  /// Reads the whole WAL.
  Result<bool> has_broken_chain() const;
  /// True once capture has found such a frame among those that a wal-index had published.
  bool has_lost_published_frames() const { return chain_ == Chain::broken; }
  /// Captures the commits after the cursor, even if the frames before it are gone. No client may be
  /// connected.
  Result<void> capture_appended();
  /// Makes a change set that reverts the captured frames that were lost with the WAL, if any.
  Result<void> wal_removed();

  /// Looks for captured frames without salts. Call after resume(), with no client connected.
  Result<void> find_unsalted();
  /// Rewrites a WAL in which find_unsalted() or capture() found such frames. Returns false if the captured
  /// commits cannot be preserved. No client may be connected.
  Result<bool> repair();

 private:
  Result<void> capture_live(const IndexState& index, Trigger trigger);
  Result<void> capture_dead(Trigger trigger);
  bool has_commit_since_closing() const;
  Result<void> verify_chain(const sqlite::WalHeader& header);
  Result<bool> chain_continues();
  Result<bool> note_unsalted(const sqlite::WalScan& scan);
  Result<void> commit_batch(Trigger trigger);
  Result<sqlite::WalChecksum> checksum_at(std::uint32_t frame) const;
  Result<void> catch_up_live(const sqlite::WalHeader& header);
  Result<void> catch_up_dead(const sqlite::WalHeader& header, std::uint32_t last);
  Result<void> restore_pending();
  Result<void> reread_unpublished(const sqlite::WalIndexHeader& live);
  Result<void> make_last_commit_pending();
  Result<bool> file_has_last_change_set();
  Result<bool> resolve_pending(const sqlite::WalIndexHeader& live);
  Result<void> capture_mispredicted();
  Result<void> revert_pending();
  Result<FrameSet> seek_to_visible_end();
  std::uint32_t count_logged_frames() const;
  Result<void> compare_all();
  Error busy(const char* why) const { return make_error(Errc::busy, files_.name() + ": " + why); }

  CaptureContext& context_;
  Database& database_;
  DatabaseFiles& files_;
  RescanTracker& rescans_;
  FormatTracker& format_;
  DurabilityTracker& durability_;
  WalCursor cursor_{context_.counters};
  FrameReader frames_{files_, cursor_, context_.counters, context_.options.stream_bytes};
  PageReader pages_{database_, files_, cursor_, frames_, format_};
  PendingCommit pending_;
  /// The pages that check_backfill() found to differ, with their logged checksums at that time.
  std::map<Pgno, Checksum> mispredicted_;
  std::optional<sqlite::WalPosition> last_commit_at_closing_;
  /// What is known of the checksum chain up to the cursor.
  enum class Chain { scanned, logged, published, broken };
  Chain chain_ = Chain::scanned;
  std::optional<sqlite::Salts>
      unchained_;                    ///< of a generation in which a client has published wrong checksums
  bool may_be_unpublished_ = false;  ///< after a hot restart, until restore_pending() has seen the wal-index
  bool all_backfilled_ = false;
  bool writers_excluded_ = false;
  Bytes page_;
};

}  // namespace sluice::storage
