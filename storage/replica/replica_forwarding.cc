// LiveReplicaDatabase while clients of this node write it (storage/halt/forwarding_database.h).
//
//   client                       this node                                  primary
//   WRITE lock, frames
//   last frame  ───────────────► change set ────────────────────────────► checks, commits, durable
//                                the write is performed  ◄──────────────────
//   publishes, unlocks
//                                log, position           ◄────────────────── the change set, as every replica
//                                gets it
//
// A client that dies before it publishes leaves a commit that counts: what comes from the primary is then
// applied as usual.
#include <algorithm>
#include <array>
#include <thread>

#include "base/log.h"
#include "base/os.h"
#include "storage/change_set_writer.h"
#include "storage/recovery/unlogged_commits.h"
#include "storage/replica/replica_database.h"
#include "storage/sqlite/wal_commit.h"
#include "storage/sqlite/wal_reader.h"

namespace sluice::storage::apply {

using sqlite::ShmLock;
using sqlite::WalIndexHeader;

namespace {

constexpr int kLockWaitMs = 5000;
constexpr int kYieldWaitMs = 1000;  ///< other databases wait for the thread
constexpr auto kOwnWait = std::chrono::seconds(5);
constexpr auto kPause = std::chrono::milliseconds(1);
constexpr std::uint32_t kLastMark = 4;

ShmLock lock_of_mark(std::uint32_t mark) {
  return static_cast<ShmLock>(static_cast<std::uint32_t>(ShmLock::read0) + mark);
}

/// A transaction's pages, each with its newest frame, ascending by page.
struct Written {
  std::vector<Pgno> pages;
  std::vector<std::uint32_t> frames;
  std::uint32_t frame_of(Pgno pgno) const {
    const auto it = std::lower_bound(pages.begin(), pages.end(), pgno);
    return it == pages.end() || *it != pgno ? 0 : frames[static_cast<std::size_t>(it - pages.begin())];
  }
};

Result<Written> written_in(const WalAfterWrite& wal, const sqlite::WalHeader& header, std::uint32_t first,
                           std::uint32_t last) {
  std::vector<std::pair<Pgno, std::uint32_t>> found;
  found.reserve(last - first + 1);
  for (std::uint32_t number = first; number <= last; ++number) {
    TRY_ASSIGN(const sqlite::FrameHeader frame, wal.frame(header.page_size, number));
    if (frame.pgno == 0 || frame.salts != header.salts)
      return make_error(Errc::corrupt,
                        fmt::format("frame {} is not of the transaction that ends with {}", number, last));
    found.emplace_back(Pgno(frame.pgno), number);
  }
  std::sort(found.begin(), found.end());
  Written written;
  for (std::size_t i = 0; i < found.size(); ++i) {
    if (i + 1 < found.size() && found[i + 1].first == found[i].first) continue;
    written.pages.push_back(found[i].first);
    written.frames.push_back(found[i].second);
  }
  return written;
}

/// With psow=0 SQLite writes the last frame of a commit again until a sector is full. The checksum of a frame
/// is one of all before it, too.
Result<bool> only_repeats(const WalAfterWrite& wal, std::uint32_t page_size,
                          const sqlite::WalPosition& commit, std::uint32_t last) {
  TRY_ASSIGN(const sqlite::FrameHeader end, wal.frame(page_size, commit.frame));
  if (last <= commit.frame || end.salts != commit.salts || end.checksum != commit.checksum) return false;
  Bytes page(page_size);
  Bytes again(page_size);
  TRY(wal.read(sqlite::frame_offset(page_size, commit.frame) + sqlite::kWalFrameHeaderSize, page));
  for (std::uint32_t number = commit.frame + 1; number <= last; ++number) {
    TRY_ASSIGN(const sqlite::FrameHeader frame, wal.frame(page_size, number));
    TRY(wal.read(sqlite::frame_offset(page_size, number) + sqlite::kWalFrameHeaderSize, again));
    if (frame.pgno != end.pgno || frame.commit != end.commit || frame.salts != end.salts || again != page)
      return false;
  }
  return true;
}

}  // namespace

Result<void> WalAfterWrite::read(std::uint64_t at, ByteSpan out) const {
  TRY_ASSIGN(const std::size_t n, wal.read_at(at, out));
  std::fill(out.begin() + static_cast<std::ptrdiff_t>(n), out.end(), std::byte{0});
  const std::uint64_t begin = std::max(at, offset);
  const std::uint64_t end = std::min(at + out.size(), offset + data.size());
  if (begin >= end) return {};
  std::copy_n(data.begin() + static_cast<std::ptrdiff_t>(begin - offset), end - begin,
              out.begin() + static_cast<std::ptrdiff_t>(begin - at));
  return {};
}

Result<sqlite::FrameHeader> WalAfterWrite::frame(std::uint32_t page_size, std::uint32_t number) const {
  std::array<std::byte, sqlite::kWalFrameHeaderSize> bytes{};
  TRY(read(sqlite::frame_offset(page_size, number), bytes));
  return sqlite::parse_frame_header(bytes);
}

// ---- lending ----

Result<void> LiveReplicaDatabase::begin_forwarding(const Pos& pos, Epoch epoch) {
  MutexLock lock(apply_mutex_);
  if (stopped_) return make_error(Errc::cancelled, name_ + ": stopped");
  TRY(wake());
  if (failed() || !live_ || live_->blocked || database_->page_count() == 0)
    return make_error(Errc::unavailable, name_ + ": its content is not usable here now");
  if (database_->pos() != pos)
    return make_error(Errc::position, fmt::format("{}: at {}, not at {}", name_, database_->pos(), pos));
  if (forwarding_) return make_error(Errc::busy, name_ + ": it is lent already");
  if (const auto pass = admit(epoch); pass.has_error()) return pass.error();
  TRY_ASSIGN(std::shared_ptr<const File> wal,
             context_.store.fs().open(context_.store.backing_path(name_) + "-wal", {}));
  {
    MutexLock state_lock(state_mutex_);
    forwarding_wal_ = std::move(wal);
  }
  TRY(hold_write_locks());
  TRY(pin_wal());
  {
    MutexLock commit_lock(database_->commit_mutex());
    forwarding_epoch_ = epoch;
    forwarding_closed_ = false;
    forwarding_ = true;
  }
  live_->files->end_with_process();
  live_->files->unlock(ShmLock::write, 1);
  return {};
}

/// Clients must not checkpoint: what is backfilled has to be in the log. So CKPT is ours until the database
/// sleeps again.
Result<void> LiveReplicaDatabase::hold_write_locks() {
  if (live_->writer->holds_write_locks()) return {};
  MutexLock checkpoint_lock(checkpoint_mutex_);
  auto writer = WalWriter::resume(*live_->files, *live_->index, {true, kLockWaitMs});
  if (writer.has_error()) {
    live_->files->unlock(ShmLock::write, 2);
    return std::move(writer).error();
  }
  (*writer)->note_position(database_->pos(), database_->page_count());
  (*writer)->cancel();
  MutexLock commit_lock(database_->commit_mutex());
  live_->writer.swap(*writer);
  return {};
}

/// SQLite starts a WAL over when it gets the locks of all read marks. Then the frames that we know would be
/// others.
Result<void> LiveReplicaDatabase::pin_wal() {
  for (std::uint32_t mark = kLastMark; mark > 0; --mark) {
    if (!live_->files->try_lock(lock_of_mark(mark), 1)) continue;
    const IndexStore unused{static_cast<IndexWord>(mark), sqlite::kReadMarkNotUsed};
    TRY(live_->index->store({&unused, 1}));
    pinned_mark_ = mark;
    return {};
  }
  return make_error(Errc::busy, name_ + ": too many read transactions are open");
}

// If there is time, between two transactions: then nobody is told that his COMMIT failed.
Result<void> LiveReplicaDatabase::take_back(int wait_ms) {
  const MonotonicTime deadline = system_clock().now() + std::chrono::milliseconds(wait_ms);
  for (;; std::this_thread::sleep_for(kPause)) {  // nothing announces the end of a transaction
    (void)own_.await_logged(deadline);
    MutexLock lock(apply_mutex_);
    if (!forwarding_ || !live_) return {};
    const bool late = system_clock().now() >= deadline;
    if (late || lock_between_clients()) return take_back_locked(late ? wait_ms : 0);
  }
}

/// Takes WRITE, if nobody has it and everything is in the log.
bool LiveReplicaDatabase::lock_between_clients() {
  if (!live_->files->try_lock(ShmLock::write, 1)) return false;
  const auto own = own_.get();
  if (!own || !own->accepted) return true;
  live_->files->unlock(ShmLock::write, 1);
  return false;
}

Result<void> LiveReplicaDatabase::take_back_locked(int wait_ms) {
  if (!forwarding_ || !live_) return {};
  {
    MutexLock commit_lock(database_->commit_mutex());
    forwarding_closed_ = true;
  }
  for (;;) {
    TRY(log_own());
    TRY(live_->files->lock(ShmLock::write, 1, wait_ms));
    const auto own = own_.get();
    if (!own || !own->accepted) break;
    live_->files->unlock(ShmLock::write, 1);  // it was on its way
  }
  WalIndexHeader now;
  TRY(live_->index->read_header(now));
  TRY(live_->index->reserve(now.mx_frame));
  {
    MutexLock commit_lock(database_->commit_mutex());
    TRY(adopt_written(true));
    forwarding_ = false;
  }
  live_->files->unlock(lock_of_mark(pinned_mark_), 1);
  own_.clear();
  locks_complete(*live_);
  LOG_INFO("{}: clients of this node can no longer write it", name_);
  return {};
}

/// What is published is the content at the position, unless it has failed. Commit lock held; room in the
/// index was made.
Result<void> LiveReplicaDatabase::adopt_written(bool locked) {
  TRY(live_->writer->catch_up(locked));
  if (!failed()) live_->writer->note_position(database_->pos(), database_->page_count());
  return {};
}

// ---- a client's commit ----

std::shared_ptr<const File> LiveReplicaDatabase::forwarding_wal() const {
  MutexLock lock(state_mutex_);
  return forwarding_wal_;
}

Result<bool> LiveReplicaDatabase::ends_commit(std::uint64_t offset, ByteView data) const {
  const auto wal = forwarding_wal();
  if (wal == nullptr) return false;
  TRY_ASSIGN(const std::uint32_t frame, sqlite::commit_ended_by(*wal, offset, data));
  return frame != 0;
}

Result<std::optional<LocalCommit>> LiveReplicaDatabase::make_commit(std::uint64_t offset, ByteView data,
                                                                    MonotonicTime deadline) {
  const auto file = forwarding_wal();
  if (file == nullptr) return std::optional<LocalCommit>();
  TRY_ASSIGN(const std::uint32_t last, sqlite::commit_ended_by(*file, offset, data));
  if (last == 0) return std::optional<LocalCommit>();
  for (;;) {
    {
      MutexLock lock(database_->commit_mutex());
      if (!forwarding_ || forwarding_closed_ || !live_)
        return make_error(Errc::read_only,
                          name_ + ": the halt is over, clients of this node cannot commit any more");
      OwnCommit next;
      TRY_ASSIGN(const sqlite::HeaderState state, live_->index->read_header(next.before));
      if (state != sqlite::HeaderState::valid)
        return make_error(Errc::busy, name_ + ": its wal-index is not valid");
      const WalAfterWrite wal{*file, offset, data};
      TRY_ASSIGN(const sqlite::FrameHeader end, wal.frame(live_->writer->view().page_size, last));
      next.end = {end.salts, last, end.checksum};
      const auto before = own_.get();
      if (!before || !before->accepted) return make_change_set(std::move(next), wal);
      if (before->end == next.end) return std::optional<LocalCommit>();  // the same write again
      TRY_ASSIGN(const bool repeats, only_repeats(wal, live_->writer->view().page_size, before->end, last));
      if (repeats) return std::optional<LocalCommit>();
      if (!before->is_shown(next.before))
        return make_error(Errc::busy,
                          name_ + ": the commit before this one, whose client has died, is not applied yet");
    }
    if (!own_.await_logged(deadline))
      return make_error(Errc::deadline,
                        name_ + ": the commit before this one has not come back from the primary");
  }
}

/// Commit lock held: nobody else writes the database, so what is published is the content at the position.
Result<std::optional<LocalCommit>> LiveReplicaDatabase::make_change_set(
    OwnCommit next, const WalAfterWrite& wal) NO_THREAD_SAFETY_ANALYSIS {
  TRY_ASSIGN(const sqlite::WalHeader header, sqlite::read_wal_header(wal.wal));
  const std::uint32_t page_size = database_->page_size();
  if (header.page_size != page_size)
    return make_error(Errc::unsupported, name_ + ": its page size cannot be changed here");
  const bool continues = next.before.mx_frame != 0 && next.before.salts == header.salts;
  TRY_ASSIGN(const Written written,
             written_in(wal, header, continues ? next.before.mx_frame + 1 : 1, next.end.frame));
  TRY_ASSIGN(const sqlite::FrameHeader end, wal.frame(page_size, next.end.frame));
  Bytes page(page_size);
  Bytes old_page(page_size);
  const auto read_old = [&](Pgno pgno) -> Result<ByteView> {
    TRY(read_page(pgno, old_page));
    return ByteView(old_page);
  };
  const auto read = [&](Pgno pgno) -> Result<ByteView> {
    const std::uint32_t frame = written.frame_of(pgno);
    if (frame != 0) {
      TRY(wal.read(sqlite::frame_offset(page_size, frame) + sqlite::kWalFrameHeaderSize, page));
      return ByteView(page);
    }
    if (pgno.value() <= database_->page_count()) return read_old(pgno);
    std::fill(page.begin(), page.end(), std::byte{0});
    return ByteView(page);
  };
  CommitInput input{page_size, end.commit, written.pages, read, read_old, {}, nullptr};
  next.made.image = context_.store.markers().path(Marker::forwarded_commit, name_);
  own_.clear();
  TRY_ASSIGN(const auto image, context_.store.fs().open(next.made.image, {.write = true, .create = true}));
  TRY(image->truncate(0));
  std::uint64_t size = 0;
  ChangeSetWriter writer(*database_, input, forwarding_epoch_, context_.store.node_id(),
                         [&](ByteView bytes) -> Result<void> {
                           TRY(image->write_at(size, bytes));
                           size += bytes.size();
                           return {};
                         });
  const Result<bool> changes = writer.write();
  if (changes.has_error() || !*changes) {
    (void)context_.store.fs().unlink(next.made.image);
    return changes.has_error() ? Result<std::optional<LocalCommit>>(changes.error())
                               : std::optional<LocalCommit>();
  }
  const RecordInfo& info = writer.info();
  next.made.head = {info.epoch, info.pre, info.post, info.page_size, info.commit, info.timestamp_ms, size};
  std::optional<LocalCommit> made = next.made;
  own_.set(std::move(next));
  return made;
}

void LiveReplicaDatabase::commit_ended(CommitOutcome outcome) {
  if (outcome == CommitOutcome::accepted) own_.accept();
  if (outcome == CommitOutcome::refused) own_.clear();
}

// ---- the change set comes back ----

/// False: what has come is nobody's here.
Result<bool> LiveReplicaDatabase::apply_own() {
  const Pos post = incoming_.head().post;
  LiveFiles& files = *live_->files;
  const MonotonicTime deadline = system_clock().now() + kOwnWait;
  const auto log_if_shown = [&]() NO_THREAD_SAFETY_ANALYSIS -> Result<bool> {
    const auto own = own_.get();
    WalIndexHeader now;
    TRY_ASSIGN(const sqlite::HeaderState state, live_->index->read_header(now));
    if (!own || state != sqlite::HeaderState::valid || !own->is_shown(now)) return false;
    TRY(log_shown(now.mx_frame));
    return true;
  };
  for (;; std::this_thread::sleep_for(kPause)) {  // SQLite tells nobody that it has published
    const auto own = own_.get();
    if (!own || own->made.head.post != post) return false;
    TRY_ASSIGN(bool done, log_if_shown());
    if (!done && files.try_lock(ShmLock::write, 1)) {  // its client is gone, or was told that it failed
      const Result<void> applied = [&]() NO_THREAD_SAFETY_ANALYSIS -> Result<void> {
        TRY_ASSIGN(done, log_if_shown());
        return done ? Result<void>() : apply_between_clients();
      }();
      files.unlock(ShmLock::write, 1);
      TRY(applied);
      done = true;
    }
    if (done) {
      own_.logged(post);
      return true;
    }
    if (system_clock().now() >= deadline)
      return make_error(Errc::busy, "a client does not end its transaction");
  }
}

/// WRITE is held.
Result<void> LiveReplicaDatabase::apply_between_clients() {
  WalIndexHeader now;
  TRY(live_->index->read_header(now));
  TRY(live_->index->reserve(now.mx_frame));
  {
    MutexLock lock(database_->commit_mutex());
    TRY(adopt_written(true));
  }
  return apply_to_wal();
}

/// Its frames are in the WAL.
Result<void> LiveReplicaDatabase::log_shown(std::uint32_t mx_frame) {
  TRY(live_->index->reserve(mx_frame));
  TRY(decode_incoming([](Pgno, ByteView) -> Result<void> { return {}; }));
  {
    MutexLock lock(database_->commit_mutex());
    TRY(check_post());
    TRY(log_incoming());
    const Result<void> adopted = adopt_written(false);
    if (adopted.has_error()) fail(adopted.error().message);
    TRY(adopted);
  }
  set_applied(incoming_.head().post);
  after_apply();
  return {};
}

/// The primary has let somebody else write it: the halt is over.
Result<void> LiveReplicaDatabase::yield_to_primary() {
  const auto own = own_.get();
  if (!own || !own->accepted) return take_back_locked(kYieldWaitMs);
  incoming_.reset();
  TRY(log_own());
  return make_error(Errc::position, "a commit of this node's clients comes first");
}

/// The primary took it, and may be gone. If the cluster has gone on without it, this node's readers may have
/// seen it all the same: then all of the content is compared.
Result<void> LiveReplicaDatabase::log_own() {
  const Result<void> logged = log_own_image();
  if (!logged.has_error()) return logged;
  const Errc code = logged.error().code;
  if (code != Errc::position && code != Errc::stale_epoch && code != Errc::corrupt) return logged;
  fail("a commit of this node's clients is not in the cluster's history: " + logged.error().message);
  own_.clear();
  return {};
}

Result<void> LiveReplicaDatabase::log_own_image() {
  const auto own = own_.get();
  if (!own || !own->accepted) return {};
  if (own->made.head.pre != logged())
    return make_error(Errc::position, name_ + ": the last commit of its clients does not fit");
  TRY_ASSIGN(const auto image, context_.store.fs().open(own->made.image, {}));
  incoming_.begin(own->made.head);
  Bytes piece(std::size_t{256} << 10);
  Result<void> done;
  for (std::uint64_t at = 0; at < own->made.head.length && !done.has_error();) {
    const auto n = image->read_at(at, piece);
    if (n.has_error() || *n == 0) {
      done = n.has_error() ? Result<void>(n.error())
                           : make_error(Errc::corrupt, own->made.image + " is too short");
    } else {
      done = incoming_.add(ByteView(piece).first(*n));
      at += *n;
    }
  }
  if (!done.has_error()) {
    const Result<bool> applied = apply_own();
    if (applied.has_error()) done = applied.error();
  }
  incoming_.reset();
  return done;
}

}  // namespace sluice::storage::apply
