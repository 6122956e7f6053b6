#include "storage/replica/write_forwarder.h"

#include <algorithm>
#include <array>
#include <thread>

#include "base/check.h"
#include "base/log.h"
#include "storage/change_set_writer.h"
#include "storage/sqlite/checksum_vfs.h"
#include "storage/sqlite/wal_commit.h"
#include "storage/sqlite/wal_reader.h"

namespace sluice::storage::apply {

using sqlite::ShmLock;
using sqlite::WalIndexHeader;

namespace {

constexpr int kYieldWaitMs = 1000;  ///< other databases wait for the thread
constexpr auto kOwnWait = std::chrono::seconds(5);
constexpr auto kPublishPoll = std::chrono::milliseconds(1);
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

/// True if the frames after `commit` are only padding: with psow=0, SQLite repeats a commit frame until the
/// sector is full. A frame's checksum covers all earlier frames, so it identifies the commit.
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

// ---- beginning and ending ----

bool WriteForwarder::can_transition(State from, State to) {
  if (to == State::open) return from == State::off;
  return to == State::off || from != State::off;
}

void WriteForwarder::transition(State to) {
  CHECK(can_transition(state_, to));
  state_ = to;
}

Result<void> WriteForwarder::begin(const Pos& pos, Epoch epoch) {
  TRY(files_.reopen_if_idle());
  if (health_.failed() || !files_.accepts_appends() || database_.page_count() == 0)
    return make_error(Errc::unavailable, name_ + ": its content is not usable here now");
  if (database_.pos() != pos)
    return make_error(Errc::position, fmt::format("{}: at {}, not at {}", name_, database_.pos(), pos));
  if (active()) return make_error(Errc::busy, name_ + ": write forwarding is already active");
  if (const auto pass = divergence_.admit(epoch); pass.has_error()) return pass.error();
  TRY_ASSIGN(std::shared_ptr<const File> wal,
             context_.store.fs().open(context_.store.backing_path(name_) + "-wal", {}));
  {
    MutexLock lock(wal_mutex_);
    wal_ = std::move(wal);
  }
  TRY(files_.hold_write_locks());  // clients must not checkpoint: backfilled frames have to be in the log
  TRY(pin_wal());
  {
    MutexLock commit_lock(database_.commit_mutex());
    epoch_ = epoch;
    transition(State::open);
  }
  files_.live().end_with_process();
  files_.live().unlock(ShmLock::write, 1);
  return {};
}

// SQLite restarts a WAL when it can lock every read mark. Holding one keeps the known frames valid.
Result<void> WriteForwarder::pin_wal() {
  for (std::uint32_t mark = kLastMark; mark > 0; --mark) {
    if (!files_.live().try_lock(lock_of_mark(mark), 1)) continue;
    const IndexStore unused{static_cast<IndexWord>(mark), sqlite::kReadMarkNotUsed};
    TRY(files_.index().store({&unused, 1}));
    pinned_mark_ = mark;
    return {};
  }
  return make_error(Errc::busy, name_ + ": too many read transactions are open");
}

bool WriteForwarder::lock_between_clients() {
  if (!files_.live().try_lock(ShmLock::write, 1)) return false;
  const auto own = own_.get();
  return !own || !own->accepted;
}

Result<void> WriteForwarder::end(int wait_ms) {
  if (!active() || !files_.is_open()) return {};
  {
    MutexLock commit_lock(database_.commit_mutex());
    transition(State::draining);
  }
  for (;;) {
    TRY(log_own());
    TRY(files_.live().lock(ShmLock::write, 1, wait_ms));
    const auto own = own_.get();
    if (!own || !own->accepted) break;
    files_.live().unlock(ShmLock::write, 1);  // a commit was accepted meanwhile
  }
  WalIndexHeader now;
  TRY(files_.index().read_header(now));
  TRY(files_.index().reserve(now.mx_frame));
  {
    MutexLock commit_lock(database_.commit_mutex());
    TRY(adopt_written(true));
    transition(State::off);
  }
  files_.live().unlock(lock_of_mark(pinned_mark_), 1);
  own_.clear();
  files_.persist_locks(files_.live(), files_.writer());
  LOG_INFO("{}: clients of this node can no longer write it", name_);
  return {};
}

void WriteForwarder::abandon() {
  MutexLock lock(database_.commit_mutex());
  transition(State::off);
  own_.clear();
}

// Adopts the frames that clients have published as the content at the logged position. The caller holds the
// commit lock and has reserved space in the wal-index.
Result<void> WriteForwarder::adopt_written(bool locked) {
  TRY(files_.writer().catch_up(locked));
  if (!health_.failed()) files_.writer().note_position(database_.pos(), database_.page_count());
  return {};
}

// ---- a client's commit ----

std::shared_ptr<const File> WriteForwarder::wal_file() const {
  MutexLock lock(wal_mutex_);
  return wal_;
}

Result<bool> WriteForwarder::ends_commit(std::uint64_t offset, ByteView data) const {
  const auto wal = wal_file();
  if (wal == nullptr) return false;
  TRY_ASSIGN(const std::uint32_t frame, sqlite::commit_ended_by(*wal, offset, data));
  return frame != 0;
}

Result<std::optional<LocalCommit>> WriteForwarder::make_commit(std::uint64_t offset, ByteView data,
                                                               MonotonicTime deadline) {
  const auto file = wal_file();
  if (file == nullptr) return std::optional<LocalCommit>();
  TRY_ASSIGN(const std::uint32_t last, sqlite::commit_ended_by(*file, offset, data));
  if (last == 0) return std::optional<LocalCommit>();
  for (;;) {
    {
      MutexLock lock(database_.commit_mutex());
      if (state_ != State::open || !files_.is_open())
        return make_error(Errc::read_only,
                          name_ + ": the halt is over, clients of this node cannot commit any more");
      OwnCommit next;
      TRY_ASSIGN(const sqlite::HeaderState state, files_.index().read_header(next.before));
      if (state != sqlite::HeaderState::valid)
        return make_error(Errc::busy, name_ + ": its wal-index is not valid");
      const WalAfterWrite wal{*file, offset, data};
      TRY_ASSIGN(const sqlite::FrameHeader end, wal.frame(files_.writer().view().page_size, last));
      next.end = {end.salts, last, end.checksum};
      const auto before = own_.get();
      if (!before || !before->accepted) return make_change_set(std::move(next), wal);
      if (before->end == next.end) return std::optional<LocalCommit>();  // the same write again
      TRY_ASSIGN(const bool repeats, only_repeats(wal, files_.writer().view().page_size, before->end, last));
      if (repeats) return std::optional<LocalCommit>();
      if (!before->is_published(next.before))
        return make_error(Errc::busy,
                          name_ + ": the previous commit, whose client has died, is not applied yet");
    }
    if (!own_.await_logged(deadline))
      return make_error(Errc::deadline, name_ + ": the previous commit has not come back from the primary");
  }
}

// The client is the only writer, so the published content is the content at the logged position.
Result<std::optional<LocalCommit>> WriteForwarder::make_change_set(OwnCommit next, const WalAfterWrite& wal) {
  TRY_ASSIGN(const sqlite::WalHeader header, sqlite::read_wal_header(wal.wal));
  const std::uint32_t page_size = database_.page_size();
  if (header.page_size != page_size)
    return make_error(Errc::unsupported, name_ + ": its page size cannot be changed here");
  const bool continues = next.before.mx_frame != 0 && next.before.salts == header.salts;
  TRY_ASSIGN(const Written written,
             written_in(wal, header, continues ? next.before.mx_frame + 1 : 1, next.end.frame));
  TRY_ASSIGN(const sqlite::FrameHeader end, wal.frame(page_size, next.end.frame));
  Bytes page(page_size);
  Bytes old_page(page_size);
  TRY(files_.read_page(Pgno(1), page));
  const bool checksummed = sqlite::uses_checksum_vfs(page);
  const auto read_old = [&](Pgno pgno) -> Result<ByteView> {
    TRY(files_.read_page(pgno, old_page));
    return ByteView(old_page);
  };
  const auto read = [&](Pgno pgno) -> Result<ByteView> {
    const std::uint32_t frame = written.frame_of(pgno);
    if (frame != 0) {
      TRY(wal.read(sqlite::frame_offset(page_size, frame) + sqlite::kWalFrameHeaderSize, page));
      if (checksummed) sqlite::set_vfs_checksum(page);
      return ByteView(page);
    }
    if (pgno.value() <= database_.page_count()) return read_old(pgno);
    std::fill(page.begin(), page.end(), std::byte{0});
    return ByteView(page);
  };
  CommitInput input{page_size, end.commit, written.pages, read, read_old, {}, nullptr};
  next.made.image = context_.store.markers().path(Marker::forwarded_commit, name_);
  own_.clear();
  TRY_ASSIGN(const auto image, context_.store.fs().open(next.made.image, {.write = true, .create = true}));
  TRY(image->truncate(0));
  std::uint64_t size = 0;
  ChangeSetWriter writer(database_, input, epoch_, context_.store.node_id(),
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
  next.made.head = {info.epoch,  info.pre,          info.post, info.page_size,
                    info.commit, info.timestamp_ms, size,      info.identity};
  std::optional<LocalCommit> made = next.made;
  own_.set(std::move(next));
  awaits_response_ = true;
  return made;
}

void WriteForwarder::commit_ended(CommitOutcome outcome) {
  if (outcome == CommitOutcome::accepted) own_.accept();
  if (outcome == CommitOutcome::refused) own_.clear();
  awaits_response_ = false;
}

bool WriteForwarder::commit_pending() const {
  if (awaits_response_) return true;
  const auto own = own_.get();
  return own && own->accepted;
}

// ---- the change set returns from the primary ----

Result<bool> WriteForwarder::apply_if_own() {
  const Pos post = applier_.incoming().head().post;
  LiveFiles& files = files_.live();
  const MonotonicTime deadline = system_clock().now() + kOwnWait;
  const auto log_if_published = [&]() -> Result<bool> {
    const auto own = own_.get();
    WalIndexHeader now;
    TRY_ASSIGN(const sqlite::HeaderState state, files_.index().read_header(now));
    if (!own || state != sqlite::HeaderState::valid || !own->is_published(now)) return false;
    TRY(log_published(now.mx_frame));
    return true;
  };
  for (;; std::this_thread::sleep_for(kPublishPoll)) {  // SQLite does not signal that it has published
    const auto own = own_.get();
    if (!own || own->made.head.post != post) return false;
    TRY_ASSIGN(bool done, log_if_published());
    if (!done && files.try_lock(ShmLock::write, 1)) {  // the client died or got an error
      const Result<void> applied = [&]() -> Result<void> {
        TRY_ASSIGN(done, log_if_published());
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

// The caller holds WRITE.
Result<void> WriteForwarder::apply_between_clients() {
  WalIndexHeader now;
  TRY(files_.index().read_header(now));
  TRY(files_.index().reserve(now.mx_frame));
  {
    MutexLock lock(database_.commit_mutex());
    TRY(adopt_written(true));
  }
  return applier_.append_to_wal(WalRestart::forbidden);
}

// Logs the incoming change set, whose frames the client has already published.
Result<void> WriteForwarder::log_published(std::uint32_t mx_frame) {
  TRY(files_.index().reserve(mx_frame));
  TRY(applier_.decode([](Pgno, ByteView) -> Result<void> { return {}; }));
  Result<void> adopted;
  TRY(applier_.verify_and_log([&] { adopted = health_.fail_on_error(adopt_written(false)); }));
  TRY(adopted);
  health_.set_applied(applier_.incoming().head().post);
  checkpointer_.after_append();
  return {};
}

Result<void> WriteForwarder::yield_to_primary() {
  const auto own = own_.get();
  if (!own || !own->accepted) return end(kYieldWaitMs);
  applier_.incoming().reset();
  TRY(log_own());
  return make_error(Errc::position, "a commit of this node's clients comes first");
}

// Logs an accepted commit without the primary, which may be gone. If the cluster has moved on without the
// commit, local readers may still have seen it, so the database needs a snapshot.
Result<void> WriteForwarder::log_own() {
  const Result<void> logged = log_own_image();
  if (!logged.has_error()) return logged;
  const Errc code = logged.error().code;
  if (code != Errc::position && code != Errc::stale_epoch && code != Errc::corrupt) return logged;
  health_.fail("a commit of this node's clients is not in the cluster's history: " + logged.error().message);
  own_.clear();
  return {};
}

Result<void> WriteForwarder::log_own_image() {
  const auto own = own_.get();
  if (!own || !own->accepted) return {};
  if (own->made.head.pre != files_.logged())
    return make_error(Errc::position, name_ + ": the last commit of its clients does not fit");
  TRY_ASSIGN(const auto image, context_.store.fs().open(own->made.image, {}));
  applier_.incoming().begin(own->made.head);
  Bytes piece(std::size_t{256} << 10);
  Result<void> done;
  for (std::uint64_t at = 0; at < own->made.head.length && !done.has_error();) {
    const auto n = image->read_at(at, piece);
    if (n.has_error() || *n == 0) {
      done = n.has_error() ? Result<void>(n.error())
                           : make_error(Errc::corrupt, own->made.image + " is too short");
    } else {
      done = applier_.incoming().add(ByteView(piece).first(*n));
      at += *n;
    }
  }
  if (!done.has_error()) {
    const Result<bool> applied = apply_if_own();
    if (applied.has_error()) done = applied.error();
  }
  applier_.incoming().reset();
  return done;
}

}  // namespace sluice::storage::apply
