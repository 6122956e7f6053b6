#include "storage/capture/wal_capture.h"

#include <algorithm>

#include "base/log.h"
#include "storage/logged_pages.h"
#include "storage/ltx/checksum.h"
#include "storage/ltx/decoder.h"
#include "storage/sqlite/checksum_vfs.h"
#include "storage/sqlite/wal_copy.h"

namespace sluice::storage {

using sqlite::HeaderState;
using sqlite::WalPosition;

namespace {

constexpr auto kUnsaltedLost = "SQLite has recovered its WAL without the frames that had no checksums";
constexpr auto kUnpublishedLost = "the last commit before the hot restart is no longer in its WAL";
constexpr auto kRescanInterrupted = "the last comparison was not finished";
constexpr auto kWasUnreadable = "its file was skipped until now";
constexpr auto kWalChanging = "its WAL is being recovered or restarted";
constexpr auto kLivenessUnknown = "cannot tell whether its WAL is in use";

// A regular restart after a backfill would have changed the salts.
bool has_lost_all(const sqlite::WalIndexHeader& live, const WalPosition& captured) {
  return live.mx_frame == 0 && captured.frame != 0 && live.salts == captured.salts;
}

// SQLite sees no frames in a WAL that is empty (as after a TRUNCATE checkpoint) or has an invalid header.
bool means_no_frames(const Error& error) {
  return error.code == Errc::not_found || error.code == Errc::corrupt;
}

}  // namespace

bool WalCapture::has_logged_frames() const {
  return files_.wal() && cursor_.has_header() && logged_position().frame != 0;
}

void WalCapture::set_wal(std::shared_ptr<File> wal) {
  files_.set_wal(std::move(wal));
  cursor_.overlay().clear();
}

void WalCapture::resume(const WalPosition& position) {
  cursor_.reset(position);
  pending_.resolve();
  rescans_.clear(Rescan::interrupted);
  mispredicted_.clear();
  chain_ = Chain::logged;
  may_be_unpublished_ = context_.options.clients_connected && position.frame != 0 && files_.wal() != nullptr;
}

// A quorum commit is logged before its writer publishes it, so the previous process can have died in between.
// If capture continued after that commit, a writer could overwrite its frames while the log and the replicas
// keep its pages, and the next change set would tear it. The commit therefore becomes pending again, and
// resolve_pending() reverts it unless its writer is still there to publish it.
Result<void> WalCapture::restore_pending() {
  if (!may_be_unpublished_) return {};
  const Liveness liveness = files_.liveness();
  if (liveness == Liveness::unknown) return {};
  TRY_ASSIGN(const IndexState index, liveness == Liveness::live ? files_.index()->read() : IndexState{});
  const sqlite::WalIndexHeader& live = index.header;
  const WalPosition end = cursor_.position();
  bool restarts = false;
  if (index.state == HeaderState::invalid) {
    // SQLite's recovery will publish every complete commit. But a writer with a private wal-index may have
    // restarted the WAL, which erases the logged one.
    const auto header = sqlite::read_wal_header(*files_.wal());
    if (header.has_error() && !means_no_frames(header.error())) return header.error();
    restarts = liveness == Liveness::dead && (header.has_error() || header->salts != end.salts);
  } else if (live.salts == end.salts && live.mx_frame < end.frame) {
    const Result<void> restored = reread_unpublished(live);
    if (restored.has_error()) TRY(rescan(kUnpublishedLost));
  } else {
    restarts = live.mx_frame == 0;
  }
  if (restarts) {  // only the file shows whether the commit was published and backfilled
    TRY_ASSIGN(const bool backfilled, file_has_last_change_set());
    if (!backfilled) TRY(rescan(kUnpublishedLost));
  }
  may_be_unpublished_ = false;
  return {};
}

// Makes the frames between the end of the wal-index and the cursor the pending commit.
Result<void> WalCapture::reread_unpublished(const sqlite::WalIndexHeader& live) {
  const WalPosition end = cursor_.position();
  TRY_ASSIGN(const sqlite::WalHeader header, sqlite::read_wal_header(*files_.wal()));
  if (header.salts != end.salts) return busy(kWalChanging);
  TRY_ASSIGN(const FileSummary file, format_.summarize());
  cursor_.follow(header);
  cursor_.seek({end.salts, live.mx_frame, live.mx_frame != 0 ? live.frame_checksum : header.checksum});
  TRY(frames_.read_batch(end.frame, end.checksum));
  pending_.set_logged(frames_.batch(), live.mx_frame != 0 ? live.page_count : file.pages_without_wal);
  pending_.release_writer();
  return {};
}

Result<bool> WalCapture::file_has_last_change_set() {
  TRY_ASSIGN(const FileSummary file, format_.summarize());
  const auto record = database_.log().find(database_.pos().txid);
  if (record.has_error() || file.pages_without_wal != database_.page_count()) return false;
  bool same = true;
  page_.resize(database_.page_size());
  TRY(ltx::decode(ltx::file_source(record->file, record->offset), record->info.length,
                  [&](Pgno pgno, ByteView logged) -> Result<void> {
                    TRY_ASSIGN(const ByteView stored, files_.read_page(pgno, page_));
                    same = same && std::ranges::equal(stored, logged);
                    return {};
                  }));
  return same;
}

void WalCapture::forget() {
  resume({});
  chain_ = Chain::scanned;
  all_backfilled_ = false;
}

void WalCapture::begin_closing() {
  files_.set_shm_state(ShmState::closing);
  last_commit_at_closing_ = last_commit_in_wal(files_, cursor_.position());
}

// SQLite holds the EXCLUSIVE lock when it removes the -shm. But so does a connection that has changed to
// locking_mode=EXCLUSIVE, which goes on committing if another program removes the file.
bool WalCapture::has_commit_since_closing() const {
  const auto last = last_commit_in_wal(files_, cursor_.position());
  return last && last->frame != 0 && last != last_commit_at_closing_;
}

Result<void> WalCapture::capture(Trigger trigger) {
  if (files_.wal() == nullptr) return {};
  if (files_.shm_state() == ShmState::closing && has_commit_since_closing()) {
    files_.cancel_closing();  // the connection's wal-index is now a private one
    all_backfilled_ = false;
  }
  const Liveness liveness = files_.liveness();
  if (liveness == Liveness::unknown)
    return trigger == Trigger::tail ? Result<void>() : busy(kLivenessUnknown);
  if (rescans_.has(Rescan::interrupted)) TRY(rescan(kRescanInterrupted));
  TRY(restore_pending());
  if (trigger != Trigger::backfill) TRY(capture_mispredicted());
  if (liveness == Liveness::dead) {
    if (files_.shm_state() != ShmState::closing) return capture_dead(trigger);
    return pending_.blocks_writer() ? Result<void>() : revert_pending();
  }
  TRY_ASSIGN(const IndexState index, files_.index()->read());
  if (index.state == HeaderState::torn)
    context_.counters.torn_headers.fetch_add(1, std::memory_order_relaxed);
  if (index.state != HeaderState::invalid) return capture_live(index, trigger);
  // A client is running recovery and will publish the result. A process that reaches a gate meanwhile does
  // not use this wal-index, so the checksum chain decides.
  return trigger == Trigger::tail ? Result<void>() : capture_dead(trigger);
}

Result<void> WalCapture::capture_live(const IndexState& index, Trigger trigger) {
  const sqlite::WalIndexHeader& live = index.header;
  const WalPosition& position = cursor_.position();
  const bool valid = index.state == HeaderState::valid;
  if (trigger == Trigger::backfill && valid && index.checkpoint.backfill_attempted > live.mx_frame) {
    // SQLite's WAL-reset bug (before 3.51.3): the checkpointer read mxFrame before the WAL restarted, and
    // would mark frames as backfilled that it never copied. EIO makes it give up without losing data.
    context_.counters.guarded_writes.fetch_add(1, std::memory_order_relaxed);
    LOG_WARN("{}: refused a backfill by a checkpoint that is older than the WAL (SQLite's WAL-reset bug)",
             files_.name());
    return make_error(Errc::io, files_.name() + ": stale checkpoint");
  }
  chain_ = Chain::published;
  all_backfilled_ = false;
  if (cursor_.first_unsalted() != 0)  // the old wal-index stays visible until the first client rebuilds it
    return index.position() == position ? Result<void>() : rescan(kUnsaltedLost);
  if (pending_.frames() != nullptr) {
    TRY_ASSIGN(const bool nothing_new, resolve_pending(live));
    if (nothing_new) return {};
  }
  if (live.mx_frame == 0 && !has_lost_all(live, position)) return {};
  if (!cursor_.tracks(live.salts)) {
    TRY_ASSIGN(const sqlite::WalHeader header, sqlite::read_wal_header(*files_.wal()));
    if (header.salts != live.salts) return busy("the WAL and its index belong to different generations");
    cursor_.follow(header);
  }
  if (live.mx_frame <= position.frame) {
    const bool is_at_cursor = live.mx_frame == position.frame;
    if (is_at_cursor && (live.frame_checksum == position.checksum || !valid)) return {};
    if (trigger == Trigger::tail && !writers_excluded_) {
      // The first client to connect locks DMS exclusively, and then discards the wal-index that the last
      // client left. Until it shares that lock, the old content says nothing about the WAL. A gate comes from
      // a client that is past this point.
      if (!files_.index()->is_initialized()) return {};
      // Before that client connected, capture_dead() may have taken a forwarded commit from the WAL alone.
      if (!is_at_cursor && database_.is_publishing()) return {};
      TRY_ASSIGN(const IndexState again, files_.index()->read());
      if (again.state != HeaderState::valid || again.position() != index.position()) return {};
    }
    return rescan(is_at_cursor ? "the last captured WAL frame was replaced by another"
                               : "its live WAL ends before the last captured frame");
  }
  const Result<void> read = frames_.read_batch(live.mx_frame, live.frame_checksum);
  if (read.has_error()) {
    if (read.error().code != Errc::corrupt) return read;
    unchained_ = live.salts;
    return rescan(read.error().message);
  }
  return commit_batch(trigger);
}

// No client uses a shared wal-index, although one may have a private one (locking_mode=EXCLUSIVE). The
// committed frames are those that SQLite's recovery would find.
Result<void> WalCapture::capture_dead(Trigger trigger) {
  if (pending_.blocks_writer()) return {};  // the only client is blocked and has committed nothing since
  const WalPosition& position = cursor_.position();
  const auto header = sqlite::read_wal_header(*files_.wal());
  if (cursor_.first_unsalted() != 0) {
    // A client with a private wal-index may have run recovery and overwritten the frame.
    TRY_ASSIGN(const bool same, frames_.is_unsalted(cursor_.first_unsalted()));
    if (!same || header.has_error() || header->salts != position.salts) return rescan(kUnsaltedLost);
  }
  if (header.has_error()) {
    if (!means_no_frames(header.error())) return header.error();
    chain_ = Chain::scanned;
    return revert_pending();
  }
  if (!cursor_.tracks(header->salts)) {
    if (position.frame == 0 || header->salts != position.salts) chain_ = Chain::scanned;
    cursor_.follow(*header);
  }
  if (chain_ != Chain::scanned && !all_backfilled_) {
    TRY(verify_chain(*header));
  } else {
    TRY_ASSIGN(const bool continues, chain_continues());
    if (!continues) return revert_pending();
  }
  // A client that reaches a gate has already run recovery.
  if (cursor_.first_unsalted() != 0 && trigger != Trigger::tail) return rescan(kUnsaltedLost);
  TRY(scan_chain(*files_.wal(), cursor_.header(), position, &frames_.new_batch()));
  if (frames_.batch().end.frame == position.frame) return revert_pending();
  // A client may have connected during the scan and written frames that it has not published yet.
  if (files_.liveness() != Liveness::dead) {
    if (trigger == Trigger::tail) return {};
    TRY_ASSIGN(const IndexState index, files_.index()->read());
    if (index.state != HeaderState::invalid) return capture_live(index, trigger);
  }
  context_.counters.chain_captures.fetch_add(1, std::memory_order_relaxed);
  return commit_batch(trigger);
}

bool WalCapture::has_hole() const {
  if (files_.wal() == nullptr || !cursor_.has_header() || !cursor_.has_frames()) return false;
  const std::optional<sqlite::FrameHeader> last =
      value_or(frames_.header(cursor_.position().frame), std::nullopt, "capture reports the error");
  return last && last->pgno == 0;
}

// A client that restarts the WAL changes the wal-index before it writes a frame.
bool WalCapture::has_other_generation() const {
  if (files_.wal() == nullptr || !cursor_.has_frames()) return false;
  const WalPosition& captured = cursor_.position();
  const auto last = value_or(frames_.header(captured.frame), std::nullopt, "capture reports the error");
  if (!last || last->zero_salt || last->salts == captured.salts || files_.liveness() != Liveness::live)
    return false;
  const auto index = files_.index()->read();
  return index.has_value() && index->state == HeaderState::valid && index->header.salts == captured.salts &&
         index->header.mx_frame >= captured.frame && files_.index()->is_initialized();
}

Result<bool> WalCapture::has_broken_chain() const {
  if (files_.wal() == nullptr || is_backfilled()) return false;
  TRY_ASSIGN(const sqlite::WalHeader header, sqlite::read_wal_header(*files_.wal()));
  if (!cursor_.tracks(header.salts)) return false;
  TRY_ASSIGN(const auto scan, scan_chain(*files_.wal(), header, {header.salts, 0, header.checksum}));
  if (scan.end.frame >= cursor_.position().frame) return false;
  TRY_ASSIGN(const bool is_unsalted, frames_.is_unsalted(scan.valid_frames + 1));
  return !is_unsalted;
}

Result<void> WalCapture::capture_appended() {
  if (files_.wal() == nullptr || !cursor_.has_header() || pending_.frames() != nullptr) return {};
  TRY(scan_chain(*files_.wal(), cursor_.header(), cursor_.position(), &frames_.new_batch()));
  return frames_.batch().end.frame == cursor_.position().frame ? Result<void>() : commit_batch(Trigger::tail);
}

// A cheap test before a scan: the last captured frame must still exist, and another must follow it.
Result<bool> WalCapture::chain_continues() {
  const WalPosition& position = cursor_.position();
  if (position.frame != 0) {
    TRY_ASSIGN(const auto last, frames_.header(position.frame));
    const bool intact = last && ((last->salts == position.salts && last->checksum == position.checksum) ||
                                 (cursor_.first_unsalted() != 0 && last->zero_salt));
    if (!intact) {
      TRY(rescan("the WAL no longer holds the last captured frame"));
      return false;
    }
  }
  return has_frame(*files_.wal(), cursor_.header(), position.frame + 1);
}

// After the last client has gone, recovery may stop before the cursor. For a commit that may never have been
// published, the difference becomes a change set. Any other loss stops the database (I23), unless repair()
// can still prevent it.
Result<void> WalCapture::verify_chain(const sqlite::WalHeader& header) {
  const bool was_published = std::exchange(chain_, Chain::scanned) == Chain::published;
  const WalPosition position = cursor_.position();
  if (position.frame == 0) return {};
  TRY_ASSIGN(const auto scan, scan_chain(*files_.wal(), header, {header.salts, 0, header.checksum}));
  if (scan.end.frame >= position.frame) {
    TRY_ASSIGN(const auto last, frames_.header(position.frame));
    const sqlite::WalChecksum found = last ? last->checksum : sqlite::WalChecksum{};
    if (found == position.checksum) return {};
    TRY_ASSIGN(const bool rewritten, pages_.wal_matches_log());  // by repair() or OrphanFence
    if (rewritten) {
      cursor_.seek({position.salts, position.frame, found});
      return {};
    }
  } else {
    TRY_ASSIGN(const bool repairable, note_unsalted(scan));
    if (repairable) return {};
    if (was_published && unchained_ != position.salts) chain_ = Chain::broken;
  }
  return rescan(fmt::format("its WAL is valid up to frame {} only, but frame {} was captured", scan.end.frame,
                            position.frame));
}

Result<void> WalCapture::commit_batch(Trigger trigger) {
  if (rescans_.has(Rescan::unreadable)) return rescan(kWasUnreadable);
  const FrameSet& batch = frames_.batch();
  const std::uint32_t page_size = cursor_.header().page_size;
  page_.resize(page_size);
  Bytes old_page(page_size);
  std::vector<Pgno> pages;
  pages.reserve(batch.entries.size());
  for (const auto& entry : batch.entries) pages.emplace_back(entry.pgno);
  if (const FrameSet* pending = pending_.frames()) {
    if (pending->find(Pgno(1)) != nullptr) database_.renew_identity();  // a schema change may be reverted
    // Whether or not that transaction was published, its pages get the content that is committed now.
    for (const auto& entry : pending->entries) pages.emplace_back(entry.pgno);
    std::sort(pages.begin(), pages.end());
    pages.erase(std::unique(pages.begin(), pages.end()), pages.end());
  }
  std::size_t at = 0;
  const auto read = [&](Pgno pgno) -> Result<ByteView> {
    if (at > 0 && batch.entries[at - 1].pgno >= pgno.value()) at = 0;
    while (at < batch.entries.size() && batch.entries[at].pgno < pgno.value()) ++at;
    if (at < batch.entries.size() && batch.entries[at].pgno == pgno.value()) {
      TRY_ASSIGN(const ByteView page, frames_.batch_page(at));
      return pages_.as_backfilled(page, page_);
    }
    return pages_.read(pgno, page_);  // reverted, or the database grew past it without writing it
  };
  const auto read_old = [&](Pgno pgno) { return pages_.read(pgno, old_page); };
  TRY_ASSIGN(const std::uint32_t commit, format_.check_commit(page_size, batch.commit, batch.end.frame));
  const FunctionRef<Result<ByteView>(Pgno)> guess_old = read_old;
  const auto read_logged = [&](Pgno pgno) -> Result<ByteView> {
    if (pending_.frames() == nullptr || pending_.frames()->find(pgno) == nullptr) return read_old(pgno);
    // The log has the pending commit, whose frames another transaction may have overwritten since.
    const FrameSet& logged = *pending_.frames();
    TRY_ASSIGN(const auto checksum, checksum_at(logged.end.frame));
    TRY_ASSIGN(const bool is_intact, frames_.try_read_page(logged.find(pgno)->frame, old_page));
    return is_intact && checksum == logged.end.checksum ? pages_.as_backfilled(old_page, old_page)
                                                        : ByteView();
  };
  const auto has_logged_bytes = compare_with(read_logged);
  const FunctionRef<bool(Pgno, ByteView)> is_unchanged = has_logged_bytes;
  const CommitInput input{page_size, commit, pages, read, read_old, batch.end, &guess_old, &is_unchanged};
  auto committed = commit_or_rebase(context_, database_, input);
  pages_.drop_read_ahead();
  TRY_ASSIGN(const auto made, committed);
  CHECK(batch.end.frame >= cursor_.position().frame);  // I1: the cursor never skips back over captured frames
  CaptureCounters& counters = context_.counters;
  counters.frames.fetch_add(batch.end.frame - cursor_.position().frame, std::memory_order_relaxed);
  if (made && trigger != Trigger::tail) counters.gate_captures.fetch_add(1, std::memory_order_relaxed);
  cursor_.seek(batch.end);
  pending_.resolve();
  return {};
}

Result<bool> WalCapture::has_work() {
  if (files_.wal() == nullptr) return false;
  if (rescans_.has(Rescan::interrupted) || may_be_unpublished_ || !mispredicted_.empty()) return true;
  if (pending_.frames() != nullptr) return !pending_.blocks_writer();
  const Liveness liveness = files_.liveness();
  if (liveness == Liveness::unknown) return true;
  if (liveness == Liveness::live) {
    TRY_ASSIGN(const IndexState index, files_.index()->read());
    if (index.state == HeaderState::invalid) return false;
    if (index.header.mx_frame == 0) return has_lost_all(index.header, cursor_.position());
    return !cursor_.tracks(index.header.salts) || index.header.mx_frame != cursor_.position().frame;
  }
  if (files_.shm_state() == ShmState::closing) return has_commit_since_closing();
  if (chain_ != Chain::scanned) return true;
  const auto header = sqlite::read_wal_header(*files_.wal());
  if (header.has_error()) return cursor_.first_unsalted() != 0;
  if (!cursor_.tracks(header->salts)) return true;
  if (cursor_.first_unsalted() != 0) {
    TRY_ASSIGN(const bool same, frames_.is_unsalted(cursor_.first_unsalted()));
    if (!same) return true;
  }
  return has_frame(*files_.wal(), cursor_.header(), cursor_.position().frame + 1);
}

bool WalCapture::has_logged_published() {
  if (pending_.frames() == nullptr) return !value_or(has_work(), true, "it may have work");
  if (files_.liveness() != Liveness::live) return false;
  const auto index = files_.index()->read();
  return index.has_value() && index->state == HeaderState::valid && index->position() == logged_position();
}

bool WalCapture::has_uncommitted_frames() const {
  // Without a wal-index, has_work() examines the frames itself.
  if (files_.wal() == nullptr || files_.shm_state() != ShmState::present) return false;
  const auto header = sqlite::read_wal_header(*files_.wal());
  if (header.has_error()) return false;
  const std::uint32_t next = header->salts == cursor_.position().salts ? cursor_.position().frame + 1 : 1;
  const auto found = has_frame(*files_.wal(), *header, next);
  return found.has_value() && *found;
}

Result<sqlite::WalChecksum> WalCapture::checksum_at(std::uint32_t frame) const {
  TRY_ASSIGN(const auto header, frames_.header(frame));
  if (!header) return busy(kWalChanging);
  return header->checksum;
}

Result<void> WalCapture::capture_unpublished(std::uint32_t last) {
  if (files_.wal() == nullptr) return busy(kWalChanging);
  if (rescans_.has(Rescan::interrupted)) TRY(rescan(kRescanInterrupted));
  TRY(restore_pending());
  TRY_ASSIGN(const sqlite::WalHeader header, sqlite::read_wal_header(*files_.wal()));
  const auto is_last = [&](const WalPosition& at) { return at.salts == header.salts && at.frame == last; };
  if (const FrameSet* logged = pending_.frames(); logged != nullptr && is_last(logged->end)) {
    TRY_ASSIGN(const auto checksum, checksum_at(last));
    if (checksum == logged->end.checksum) {  // SQLite has repeated the write
      pending_.block_writer();
      return {};
    }
  }
  pending_.release_writer();  // until all earlier commits are captured
  const Liveness liveness = files_.liveness();
  if (liveness == Liveness::unknown) return busy(kLivenessUnknown);
  if (rescans_.has(Rescan::unreadable)) TRY(rescan(kWasUnreadable));
  if (liveness == Liveness::dead) {
    if (!cursor_.tracks(header.salts)) cursor_.follow(header);
    // The writer may have overwritten a refused commit that is not reverted yet. The rescan also resolves
    // pending frames after the cursor.
    if (cursor_.position().frame >= last && logged_position().frame > last) TRY(rescan(kUnpublishedLost));
    TRY(chain_continues());  // only for its rescan, if the frame at the cursor has changed
    if (is_last(cursor_.position())) return make_last_commit_pending();
  }
  TRY(liveness == Liveness::live ? catch_up_live(header) : catch_up_dead(header, last));
  const WalPosition begin = cursor_.position();
  if (begin.frame >= last) return busy(kWalChanging);
  const auto pages_before = pending_.frames() != nullptr ? pending_.pages_before() : database_.page_count();
  TRY_ASSIGN(const auto checksum, checksum_at(last));
  TRY(frames_.read_batch(last, checksum));
  FrameSet frames = frames_.batch();
  TRY(commit_batch(Trigger::gate));
  cursor_.seek(begin);
  pending_.set_logged(std::move(frames), pages_before);
  return {};
}

// Only a commit whose writer still holds the write lock of a shared wal-index is captured as unpublished. In
// every other case, an ordinary capture suffices.
Result<void> WalCapture::capture_synced(const WalPosition& end) {
  if (end.frame == 0 || files_.wal() == nullptr || files_.liveness() != Liveness::live)
    return capture(Trigger::gate);
  TRY_ASSIGN(const IndexState index, files_.index()->read());
  const bool is_published = index.header.salts == end.salts && index.header.mx_frame >= end.frame;
  if (is_published || !files_.index()->has_writer()) return capture(Trigger::gate);
  TRY_ASSIGN(const sqlite::WalHeader header, sqlite::read_wal_header(*files_.wal()));
  if (header.salts != end.salts) return capture(Trigger::gate);  // it has been backfilled since
  Result<void> captured = capture_unpublished(end.frame);
  pending_.release_writer();
  return captured;
}

// Without a shared wal-index, a commit can be logged before its writer's last write returns, for example by a
// rescan or around a hot restart. This moves the cursor back before that commit, because after a refusal the
// writer's next commit overwrites its frames.
Result<void> WalCapture::make_last_commit_pending() {
  rescans_.set(Rescan::interrupted);  // an error leaves the cursor in the wrong place
  sqlite::WalIndexHeader published{};
  for (std::uint32_t frame = cursor_.position().frame - 1; frame != 0 && published.mx_frame == 0; --frame) {
    TRY_ASSIGN(const auto header, frames_.header(frame));
    if (!header) return busy(kWalChanging);
    if (header->commit == 0) continue;
    published.mx_frame = frame;
    published.frame_checksum = header->checksum;
    published.page_count = header->commit;
  }
  TRY(reread_unpublished(published));
  rescans_.clear(Rescan::interrupted);
  pending_.block_writer();
  return {};
}

// Moves the cursor to the start of the transaction whose commit frame is being written.
Result<void> WalCapture::catch_up_live(const sqlite::WalHeader& header) {
  TRY_ASSIGN(const IndexState index, files_.index()->read());
  if (index.state == HeaderState::invalid) return busy(kWalChanging);
  // When a WAL restarts, the file gets the new salts before the wal-index does.
  const bool published = index.header.salts == header.salts && index.header.mx_frame != 0;
  const WalPosition begin = published ? index.position() : WalPosition{header.salts, 0, header.checksum};
  const WalPosition& position = cursor_.position();
  TRY(capture(Trigger::gate));
  if (!cursor_.tracks(header.salts)) cursor_.follow(header);
  return position == begin ? Result<void>() : busy(kWalChanging);
}

// The same for a writer with a private wal-index, whose earlier commits show only in the checksum chain.
Result<void> WalCapture::catch_up_dead(const sqlite::WalHeader& header, std::uint32_t last) {
  std::uint32_t previous = cursor_.position().frame;
  const auto visit = [&](const sqlite::ScannedFrame& frame) -> Result<void> {
    if (frame.commit != 0 && frame.frame < last) previous = frame.frame;
    return {};
  };
  TRY(sqlite::scan_wal(*files_.wal(), header, cursor_.position(), visit));
  if (previous == cursor_.position().frame) return {};
  TRY_ASSIGN(const auto checksum, checksum_at(previous));
  TRY(frames_.read_batch(previous, checksum));
  return commit_batch(Trigger::gate);
}

// Returns false if the wal-index shows changes other than the pending commit.
Result<bool> WalCapture::resolve_pending(const sqlite::WalIndexHeader& live) {
  if (pending_.blocks_writer()) return true;
  if (pending_.frames()->end == WalPosition{live.salts, live.mx_frame, live.frame_checksum}) {
    cursor_.seek(pending_.frames()->end);
    pending_.resolve();
    return true;
  }
  const auto is_at_cursor = [&at = cursor_.position()](const sqlite::WalIndexHeader& header) {
    return header.mx_frame == at.frame && (header.mx_frame == 0 || header.salts == at.salts);
  };
  if (!is_at_cursor(live)) return false;
  // The writer publishes before it unlocks, so a wal-index that is read after the unlock shows the outcome.
  if (!writers_excluded_ && files_.index()->has_writer()) return true;
  TRY_ASSIGN(const IndexState index, files_.index()->read());
  if (index.state == HeaderState::valid && is_at_cursor(index.header)) TRY(revert_pending());
  return true;
}

Result<void> WalCapture::revert_pending() {
  if (pending_.frames() == nullptr) return {};
  LOG_INFO("{}: a commit that was sent to other members was never published; reverting it", files_.name());
  FrameSet& batch = frames_.new_batch();
  batch.commit = pending_.pages_before();
  batch.end = cursor_.position();
  return commit_batch(Trigger::tail);
}

Result<void> WalCapture::rescan(std::string_view why) {
  if (!rescans_.has(Rescan::interrupted) && database_.pos().txid != Txid(0))
    LOG_WARN("{}: {}; comparing the whole database with the captured state", files_.name(), why);
  context_.counters.reconciliations.fetch_add(1, std::memory_order_relaxed);
  rescans_.set(Rescan::interrupted);
  may_be_unpublished_ = false;
  database_.renew_identity();
  Result<void> compared = compare_all();
  rescans_.set(Rescan::interrupted, compared.has_error() && compared.error().code != Errc::unsupported);
  if (compared.has_value()) rescans_.clear(Rescan::unreadable);
  return compared;
}

// Returns the frames that SQLite would read now, and resets the cursor to their end.
Result<FrameSet> WalCapture::seek_to_visible_end() {
  FrameSet visible;
  std::optional<sqlite::WalHeader> header;
  if (files_.wal() != nullptr) {
    const auto read = sqlite::read_wal_header(*files_.wal());
    if (read.has_error() && !means_no_frames(read.error())) return read.error();
    if (read.has_value()) header = *read;
  }
  if (!header) {
    cursor_.reset({});
    return visible;
  }
  const WalPosition start{header->salts, 0, header->checksum};
  if (files_.liveness() == Liveness::live) {
    TRY_ASSIGN(const IndexState index, files_.index()->read());
    const std::uint32_t count = index.header.mx_frame;
    if (index.state == HeaderState::invalid || (count != 0 && index.header.salts != header->salts))
      return busy(kWalChanging);
    std::vector<std::uint32_t> pages(count);
    TRY(files_.index()->frame_pages(1, count, pages.data()));
    for (std::uint32_t i = 0; i < count; ++i) visible.entries.push_back({pages[i], i + 1});
    visible.normalize();
    visible.commit = index.header.page_count;
    visible.end = count != 0 ? index.position() : start;
  } else {
    TRY(scan_chain(*files_.wal(), *header, start, &visible));
  }
  cursor_.reset(visible.end);
  if (visible.end.salts != sqlite::Salts{} || visible.end.frame != 0) cursor_.set_header(*header);
  return visible;
}

// The number of frames at the start of the WAL whose pages the log has.
std::uint32_t WalCapture::count_logged_frames() const {
  const WalPosition logged = database_.wal_position();
  if (logged.frame == 0 || !cursor_.tracks(logged.salts)) return 0;
  const auto checksum = checksum_at(logged.frame);
  return checksum.has_value() && *checksum == logged.checksum ? logged.frame : 0;
}

Result<void> WalCapture::compare_all() {
  TRY_ASSIGN(FrameSet visible, seek_to_visible_end());
  if (files_.liveness() != Liveness::live) {  // SQLite deletes a WAL that it finds beside an empty file
    TRY_ASSIGN(const FileSummary main_file, format_.summarize());
    if (main_file.size == 0) visible.entries.clear();
  }
  std::uint32_t page_size = cursor_.header().page_size;
  if (visible.entries.empty()) {
    TRY_ASSIGN(const FileSummary file, format_.check_file());
    if (file.is_unreadable())
      return make_error(Errc::unsupported, files_.name() + ": the file cannot be divided into pages");
    page_size = file.page_size;
    visible.commit = file.pages_without_wal;
  } else {
    TRY(format_.check_wal(page_size));
    TRY_ASSIGN(visible.commit, format_.check_commit(page_size, visible.commit, visible.end.frame));
  }
  if (visible.commit == 0 && database_.page_count() == 0) return {};
  std::vector<Pgno> pages;
  pages.reserve(visible.commit);
  for (std::uint64_t p = 1; p <= visible.commit; ++p) pages.emplace_back(static_cast<std::uint32_t>(p));
  page_.resize(page_size);
  const auto read = [&](Pgno pgno) -> Result<ByteView> {
    const auto* entry = visible.find(pgno);
    if (entry == nullptr) return files_.read_page(pgno, page_);
    TRY(frames_.read_page(entry->frame, page_));
    return pages_.as_backfilled(page_, page_);
  };
  // A client chooses the bytes of a new frame or of another file, and so their checksums too.
  const std::uint32_t logged_frames = count_logged_frames();
  const bool is_other_file = rescans_.has(Rescan::other_file);
  const bool is_unobserved = rescans_.has(Rescan::unobserved);
  const OverwrittenPages logged = is_other_file || is_unobserved
                                      ? OverwrittenPages()
                                      : digest_logged_pages(database_, locked_checksums(database_));
  const auto has_logged_bytes = [&](Pgno pgno, ByteView page) {
    const auto* entry = visible.find(pgno);
    return !is_other_file && (entry == nullptr || entry->frame <= logged_frames) &&
           !logged.differs(pgno, page);
  };
  const FunctionRef<bool(Pgno, ByteView)> is_unchanged = has_logged_bytes;
  const CommitInput input{page_size,     visible.commit, pages,   read,
                          kNoOldContent, visible.end,    nullptr, &is_unchanged};
  durability_.captured_from_file();  // I2
  TRY(is_unobserved ? commit_unobserved(context_, database_, input)
                    : commit_or_rebase(context_, database_, input));
  rescans_.clear(Rescan::unobserved);
  pending_.resolve();  // its pages were compared too
  return {};
}

Result<bool> WalCapture::check_backfill(std::uint64_t begin, std::uint64_t end) {
  TRY_ASSIGN(const FormatTracker::Traits file, format_.traits());
  if (!file.reserves_checksum || database_.deleted()) return false;
  const std::uint32_t page_size = database_.page_size();
  page_.resize(page_size);
  for (std::uint64_t number = begin / page_size + 1; number <= end / page_size; ++number) {
    const Pgno pgno(static_cast<std::uint32_t>(number));
    const Checksum logged = locked_checksums(database_).get(pgno);
    TRY(files_.read_page(pgno, page_));
    if (logged == Checksum{} || ltx::page_checksum(pgno, page_) == logged) continue;
    Bytes newest(page_size);
    if (read_page(pgno, newest).has_error()) continue;
    const std::size_t content = page_size - sqlite::kVfsChecksumSize;
    if (std::ranges::equal(ByteView(newest).first(content), ByteView(page_).first(content)))
      mispredicted_[pgno] = logged;
  }
  return !mispredicted_.empty();
}

Result<void> WalCapture::capture_mispredicted() {
  if (mispredicted_.empty()) return {};
  std::vector<Pgno> pages;
  for (const auto& [pgno, logged] : mispredicted_)
    if (locked_checksums(database_).get(pgno) == logged) pages.push_back(pgno);
  page_.resize(database_.page_size());
  const auto read = [this](Pgno pgno) { return files_.read_page(pgno, page_); };
  const CommitInput input{database_.page_size(), database_.page_count(), pages, read,
                          kNoOldContent,         logged_position()};
  TRY(commit_or_rebase(context_, database_, input));
  mispredicted_.clear();
  return {};
}

void WalCapture::note_backfilled() {
  all_backfilled_ = false;
  if (files_.index() == nullptr || files_.wal() == nullptr) return;
  const auto index = files_.index()->read();
  if (index.has_error() || index->state == HeaderState::invalid) return;
  const std::uint32_t count = index->header.mx_frame;
  const bool at_cursor = index->header.salts == cursor_.position().salts && count == cursor_.position().frame;
  all_backfilled_ = (count == 0 || at_cursor) && index->checkpoint.backfilled >= count;
}

// SQLite backfills a WAL completely before removing it, but `rm` does not.
Result<void> WalCapture::wal_removed() {
  const bool skipped = rescans_.has(Rescan::unreadable) && cursor_.position().frame != 0;
  const bool clean = is_backfilled() && !skipped;
  const std::uint32_t page_size = cursor_.header().page_size;
  std::vector<Pgno> pages;
  Result<void> listed;
  const std::shared_ptr<File> wal = files_.wal();
  WalOverlay lost;  // read from the WAL itself: a page that is missed here would never be corrected
  if (!clean && wal != nullptr) {
    listed = lost.extend(*wal, page_size, cursor_.position().frame, nullptr);
    for (const auto& [pgno, frame] : lost.pages()) pages.emplace_back(pgno);
    std::sort(pages.begin(), pages.end());
  }
  set_wal(nullptr);
  forget();
  if (clean || files_.database() == nullptr) return {};
  if (listed.has_error()) return rescan(listed.error().message);
  TRY_ASSIGN(const FileSummary file, format_.check_file());
  if (file.is_unreadable()) return {};
  if (skipped) return rescan(kWasUnreadable);
  if (file.page_size != page_size) return rescan("its WAL had another page size");
  page_.resize(page_size);
  const auto read = [&](Pgno pgno) { return files_.read_page(pgno, page_); };
  Bytes logged(page_size);
  const auto read_frame = [&](Pgno pgno) -> Result<ByteView> {
    const auto frame = lost.pages().find(pgno.value());
    if (frame == lost.pages().end()) return make_error(Errc::not_found, "the WAL lacked the page");
    TRY(wal->read_at(sqlite::frame_offset(page_size, frame->second) + sqlite::kWalFrameHeaderSize, logged));
    return pages_.as_backfilled(logged, logged);
  };
  const auto has_logged_bytes = compare_with(read_frame);
  const FunctionRef<bool(Pgno, ByteView)> is_unchanged = has_logged_bytes;
  const CommitInput input{page_size, file.pages_without_wal, pages, read, kNoOldContent, {},
                          nullptr,   &is_unchanged};
  database_.renew_identity();
  const auto made = commit_or_rebase(context_, database_, input);
  if (made.has_error()) return rescan(made.error().message);
  if (!*made) return {};
  LOG_WARN("{}: its WAL was removed before a full checkpoint; all nodes revert to the database file ({})",
           files_.name(), **made);
  return {};
}

// Returns true if `scan` stopped at an unsalted frame.
Result<bool> WalCapture::note_unsalted(const sqlite::WalScan& scan) {
  TRY_ASSIGN(const bool unsalted, frames_.is_unsalted(scan.valid_frames + 1));
  if (unsalted) cursor_.set_first_unsalted(scan.valid_frames + 1);
  return unsalted;
}

Result<void> WalCapture::find_unsalted() {
  if (files_.wal() == nullptr || cursor_.position().frame == 0) return {};
  const auto header = sqlite::read_wal_header(*files_.wal());
  if (header.has_error() || header->salts != cursor_.position().salts) return {};
  cursor_.follow(*header);
  TRY_ASSIGN(const auto scan, scan_chain(*files_.wal(), *header, {header->salts, 0, header->checksum}));
  if (scan.end.frame < cursor_.position().frame) TRY(note_unsalted(scan));
  return {};
}

// SQLite 3.40 commits frames without salts and checksum after rolling back a savepoint whose pages spilled
// twice. A live wal-index keeps them visible, but recovery stops at them and loses acknowledged commits. When
// a node starts, no client has run recovery yet, so the WAL can still be rewritten with valid checksums.
Result<bool> WalCapture::repair() {
  if (cursor_.first_unsalted() == 0) return true;
  TRY_ASSIGN(const bool proven, pages_.wal_matches_log());
  if (!proven) return false;
  FileSystem& fs = context_.store.fs();
  const std::string path = files_.path("-wal");
  const std::string temporary = path + ".repaired";  // after a crash, the next start overwrites it
  const auto replace = [&]() -> Result<void> {
    {
      TRY_ASSIGN(const auto to, fs.open(temporary, {.write = true, .create = true}));
      TRY(to->truncate(0));
      inherit_owner(to->fd(), path, 0666);
      TRY_ASSIGN(const auto scan, scan_chain(*files_.wal(), cursor_.header(), cursor_.position()));
      TRY(sqlite::copy_committed(*files_.wal(), cursor_.header(), scan.end.frame, *to));
      TRY(to->sync_data());
    }
    TRY(fs.rename(temporary, path));
    return fs.sync_directory(parent_directory(path));
  };
  if (const Result<void> replaced = replace(); replaced.has_error()) {
    ignore_error(fs.unlink(temporary), "a leftover file only wastes space");
    if (replaced.error().code == Errc::corrupt) return false;
    return with_context("cannot rewrite its WAL, which has commits that SQLite would lose", replaced.error());
  }
  LOG_WARN("{}: repaired WAL frames without checksums (an SQLite bug); nothing is lost", files_.name());
  TRY_ASSIGN(const std::shared_ptr<File> wal, files_.open("-wal"));
  set_wal(wal);
  resume(cursor_.position());
  TRY(capture(Trigger::tail));
  return true;
}

}  // namespace sluice::storage
