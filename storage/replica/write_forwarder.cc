#include "storage/replica/write_forwarder.h"

#include <algorithm>
#include <array>

#include "base/check.h"
#include "base/log.h"
#include "storage/change_set_writer.h"
#include "storage/sqlite/checksum_vfs.h"
#include "storage/sqlite/wal_reader.h"

namespace sluice::storage {

using sqlite::ShmLock;
using sqlite::WalIndexHeader;

/// The WAL as it will be after a write that has not been performed.
struct WalAfterWrite {
  const File& wal;
  std::uint64_t offset;
  ByteView data;

  Result<void> read(std::uint64_t at, ByteSpan out) const;
  Result<sqlite::FrameHeader> frame(std::uint32_t page_size, std::uint32_t number) const;
};

namespace {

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

// ---- delegating and reclaiming ----

bool WriteForwarder::can_transition(State from, State to) {
  if (to == State::delegated) return from == State::off;
  return to == State::off || from != State::off;
}

void WriteForwarder::transition(State to) {
  CHECK(can_transition(state_, to));
  state_ = to;
}

// Between logging and publishing, the files lack the content at the logged position.
void WriteForwarder::set_commit_state(LocalCommitState state) {
  CHECK(state != LocalCommitState::sent || commit_state_ == LocalCommitState::none);
  CHECK(state == LocalCommitState::none || commit_.image != nullptr);
  if (state == LocalCommitState::logged || commit_state_ == LocalCommitState::logged)
    files_.set_replacing(state == LocalCommitState::logged);
  if (state == LocalCommitState::none) commit_ = {};
  commit_state_ = state;
}

Result<void> WriteForwarder::delegate(Epoch epoch) {
  constexpr int kReadMarkWaitMs = 100;
  TRY(reclaim(0));
  TRY(files_.reopen_if_idle());
  if (health_.failed() || !files_.accepts_appends() || database_.page_count() == 0)
    return make_error(Errc::unavailable, name_ + ": its content is not usable here now");
  if (const auto pass = divergence_.admit(epoch); pass.has_error()) return pass.error();
  TRY_ASSIGN(std::shared_ptr<const File> wal,
             context_.store.fs().open(context_.store.backing_path(name_) + "-wal", {}));
  {
    MutexLock lock(wal_mutex_);
    wal_ = std::move(wal);
  }
  files_.writer().release_deferred();
  TRY(files_.hold_write_locks());  // clients must not checkpoint: backfilled frames have to be in the log
  // The marker tells recovery that the log has every commit that clients have published.
  const MarkerStore& markers = context_.store.markers();
  TRY_ASSIGN(const bool marked, markers.exists(Marker::forwarded_commit, name_));
  if (!marked) TRY(markers.create(Marker::forwarded_commit, name_));
  TRY(files_.live().forbid_wal_restart(kReadMarkWaitMs));
  {
    MutexLock commit_lock(database_.commit_mutex());
    epoch_ = epoch;
    transition(State::delegated);
  }
  files_.live().unlock(ShmLock::write, 1);
  return {};
}

void WriteForwarder::refuse_commits() {
  {
    MutexLock lock(database_.commit_mutex());
    if (state_ != State::delegated) return;
    transition(State::refusing);
    if (commit_state_ != LocalCommitState::sent) return;
    set_commit_state(LocalCommitState::none);
  }
  context_.options.listener->on_progress(name_);
}

Result<void> WriteForwarder::reclaim(int wait_ms) {
  if (!active() || !files_.is_open()) return {};
  refuse_commits();
  TRY(files_.live().exclude_writers(ShmLock::write, wait_ms));
  const Result<void> applied = apply_locked();
  {
    MutexLock commit_lock(database_.commit_mutex());
    set_commit_state(LocalCommitState::none);
    transition(State::off);
  }
  files_.live().allow_wal_restart();
  files_.persist_locks(files_.live(), files_.writer());
  return health_.fail_on_error(applied);
}

void WriteForwarder::abandon() {
  {
    MutexLock lock(wal_mutex_);
    wal_.reset();  // it would keep the pages of a deleted database
  }
  MutexLock lock(database_.commit_mutex());
  transition(State::off);
  set_commit_state(LocalCommitState::none);
}

// ---- a client's commit ----

std::shared_ptr<const File> WriteForwarder::wal_file() const {
  MutexLock lock(wal_mutex_);
  return wal_;
}

Result<bool> WriteForwarder::ends_commit(std::uint64_t offset, ByteView data) const {
  const auto wal = wal_file();
  if (wal == nullptr) return false;
  TRY_ASSIGN(const std::uint32_t frame, detector_.commit_ended_by(*wal, offset, data));
  return frame != 0;
}

Result<std::shared_ptr<const CommitImage>> WriteForwarder::make_commit(std::uint64_t offset, ByteView data) {
  const auto file = wal_file();
  MutexLock lock(database_.commit_mutex());
  if (state_ != State::delegated || !files_.is_open() || file == nullptr)
    return make_error(Errc::read_only, name_ + ": this node no longer has the write token");
  TRY_ASSIGN(const std::uint32_t last, detector_.commit_ended_by(*file, offset, data));
  if (last == 0) return nullptr;
  const WalAfterWrite wal{*file, offset, data};
  const std::uint32_t page_size = files_.writer().view().page_size;
  TRY_ASSIGN(const sqlite::FrameHeader end, wal.frame(page_size, last));
  LocalCommit commit;
  commit.end = {end.salts, last, end.checksum};
  if (commit_state_ != LocalCommitState::none) {
    if (commit_state_ == LocalCommitState::logged) {
      TRY_ASSIGN(const bool repeats, only_repeats(wal, page_size, commit_.end, last));
      if (repeats || commit_.end == commit.end) return nullptr;
    }
    return make_error(Errc::busy, name_ + ": the previous commit, whose client has died, is not applied yet");
  }
  TRY_ASSIGN(const sqlite::HeaderState state, files_.index().read_header(commit.before));
  if (state != sqlite::HeaderState::valid)
    return make_error(Errc::busy, name_ + ": its wal-index is not valid");
  TRY(make_change_set(commit, wal));
  if (commit.image == nullptr) return nullptr;
  commit_ = std::move(commit);
  set_commit_state(LocalCommitState::sent);
  return commit_.image;
}

// The client is the only writer, so the published content is the content at the logged position.
Result<void> WriteForwarder::make_change_set(LocalCommit& commit, const WalAfterWrite& wal) {
  TRY_ASSIGN(const sqlite::WalHeader header, sqlite::read_wal_header(wal.wal));
  const std::uint32_t page_size = database_.page_size();
  if (header.page_size != page_size)
    return make_error(Errc::unsupported, name_ + ": its page size cannot be changed here");
  const bool continues = commit.before.mx_frame != 0 && commit.before.salts == header.salts;
  TRY_ASSIGN(const Written written,
             written_in(wal, header, continues ? commit.before.mx_frame + 1 : 1, commit.end.frame));
  TRY_ASSIGN(const sqlite::FrameHeader end, wal.frame(page_size, commit.end.frame));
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
  const auto has_old_bytes = compare_with(read_old);
  const FunctionRef<bool(Pgno, ByteView)> is_unchanged = has_old_bytes;
  const CommitInput input{page_size, end.commit, written.pages, read, read_old, {}, nullptr, &is_unchanged};
  auto image = std::make_shared<CommitImage>(context_.store, name_);
  ChangeSetWriter writer(database_, input, epoch_, context_.store.node_id(),
                         [&image](ByteView bytes) { return image->append(bytes); });
  TRY_ASSIGN(const bool changes, writer.write());
  if (!changes) return {};
  CHECK(writer.info().pre == database_.pos());  // I3
  commit.image = std::move(image);
  commit.pos = writer.info().pos;
  commit.page_count = end.commit;
  return {};
}

// ---- the change set returns from the primary ----

Result<bool> WriteForwarder::log_if_local() {
  const ChangeSetHeader& head = applier_.incoming().head();
  LocalCommit commit;
  {
    MutexLock lock(database_.commit_mutex());
    if (commit_state_ != LocalCommitState::sent || commit_.pos != head.pos ||
        head.identity != database_.identity())
      return false;
    commit = commit_;  // refuse_commits() may abandon it meanwhile
  }
  TRY(applier_.decode([](Pgno, ByteView) -> Result<void> { return {}; }));
  // The analysis cannot follow a held lock through FunctionRef.
  TRY(applier_.verify_and_log([&]() NO_THREAD_SAFETY_ANALYSIS {
    commit_ = std::move(commit);
    set_commit_state(LocalCommitState::logged);
  }));
  context_.options.listener->on_progress(name_);
  return true;
}

// The caller holds WRITE. Without a logged commit, a client may still have published frames that change
// nothing.
Result<void> WriteForwarder::apply_locked() {
  TRY_ASSIGN(const bool published, commit_state_ == LocalCommitState::logged ? is_published() : true);
  return published ? adopt_published() : publish_for_client();
}

// A client that died between the two copies of the header has not published.
Result<bool> WriteForwarder::is_published() {
  WalIndexHeader now;
  TRY(files_.index().read_header(now));
  return now.mx_frame != commit_.before.mx_frame || now.salts != commit_.before.salts;
}

Result<void> WriteForwarder::adopt_published() {
  WalIndexHeader now;
  TRY(files_.index().read_header(now));
  TRY(files_.index().reserve(now.mx_frame));
  {
    MutexLock lock(database_.commit_mutex());
    TRY(files_.writer().catch_up());
    if (!health_.failed()) files_.writer().note_position(database_.pos(), database_.page_count());
    if (commit_state_ != LocalCommitState::logged) return {};
    set_commit_state(LocalCommitState::none);
  }
  report_applied();
  return {};
}

Result<void> WriteForwarder::publish_for_client() {
  CHECK(commit_state_ == LocalCommitState::logged && commit_.pos == database_.pos());  // I4
  WalWriter& writer = files_.writer();
  TRY(files_.index().reserve(commit_.before.mx_frame));
  const auto publish = [&]() -> Result<void> {
    {
      MutexLock lock(database_.commit_mutex());
      TRY(writer.catch_up());
    }
    TRY(writer.begin(false));
    TRY(ltx::decode(commit_.image->source(), commit_.image->size(),
                    [&writer](Pgno pgno, ByteView page) { return writer.add(pgno, page); }));
    TRY(writer.reserve());
    MutexLock lock(database_.commit_mutex());
    TRY(writer.seal(commit_.page_count));
    TRY(writer.publish(commit_.pos, commit_.page_count));
    set_commit_state(LocalCommitState::none);
    return {};
  };
  const Result<void> published = publish();
  published.has_value() ? report_applied() : writer.cancel();
  return published;
}

void WriteForwarder::report_applied() {
  checkpointer_.after_append();
  context_.options.listener->on_progress(name_);
}

}  // namespace sluice::storage
