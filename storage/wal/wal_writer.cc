#include "storage/wal/wal_writer.h"

#include <algorithm>
#include <array>

#include "base/check.h"
#include "base/os.h"
#include "storage/wal/fresh_wal.h"

namespace sluice::storage {

using sqlite::ShmLock;
using sqlite::WalIndexHeader;

namespace {

constexpr std::size_t kPieceSize = std::size_t{192} << 10;  ///< frames are written in pieces of about this
constexpr std::size_t kKeptBuffer = std::size_t{64} << 10;  ///< more is given back after a large change set
constexpr std::size_t kMaxMarks = 65536;

/// The words of a WAL without frames; read mark 0 is always 0.
constexpr std::array<IndexStore, 7> kNoFrames{{{IndexWord::backfilled, 0},
                                               {IndexWord::backfill_attempted, 0},
                                               {IndexWord::read_mark0, 0},
                                               {IndexWord::read_mark1, 0},
                                               {IndexWord::read_mark2, sqlite::kReadMarkNotUsed},
                                               {IndexWord::read_mark3, sqlite::kReadMarkNotUsed},
                                               {IndexWord::read_mark4, 0}}};

/// A client with a read-only -shm cannot set a read mark, and fails unless it finds one that is not above its
/// snapshot. The last mark therefore rests at 0. Lowering a mark needs no lock: it only holds back backfills.
constexpr std::array<IndexStore, 1> kFallbackMark{{{IndexWord::read_mark4, 0}}};

/// Equal but for the change counter, which SQLite's recovery starts over.
bool same_content(const WalIndexHeader& a, const WalIndexHeader& b) {
  return a.mx_frame == b.mx_frame && a.salts == b.salts &&
         (a.mx_frame == 0 || a.frame_checksum == b.frame_checksum);
}

}  // namespace

WalWriter::WalWriter(LiveFiles& files, LiveIndex& index, const WalWriterOptions& options)
    : files_(files), index_(index), options_(options) {}

WalWriter::~WalWriter() {
  cancel();
}

Result<std::unique_ptr<WalWriter>> WalWriter::attach(LiveFiles& files, LiveIndex& index,
                                                     std::uint32_t page_size, std::uint32_t page_count,
                                                     const Pos& pos, const WalWriterOptions& options) {
  TRY(index.reserve(1));
  std::unique_ptr<WalWriter> writer(new WalWriter(files, index, options));
  TRY(files.exclude_writers(ShmLock::write, options.lock_wait_ms));
  writer->locked_ = true;
  if (options.hold_write_locks) TRY(files.exclude_writers(ShmLock::checkpoint, options.lock_wait_ms));
  TRY(writer->init_index(page_size, page_count, pos));
  writer->release();
  return writer;
}

Result<void> WalWriter::init_index(std::uint32_t page_size, std::uint32_t page_count, const Pos& pos) {
  WalIndexHeader found;
  TRY_ASSIGN(const sqlite::HeaderState state, index_.read_header(found));
  page_size_ = page_size;
  if (state == sqlite::HeaderState::valid && found.mx_frame != 0) {
    adopted_frames_ = true;
    return adopt_header(found);
  }
  // With no frames, readers see the database file. If a client has already initialized the wal-index, its
  // read marks are kept.
  published_ = state == sqlite::HeaderState::valid ? found : WalIndexHeader{};
  published_.mx_frame = 0;
  published_.page_count = page_count;
  published_.page_size_code = sqlite::encode_page_size(page_size);
  published_.big_endian_checksums = 0;
  if (state == sqlite::HeaderState::valid && keeps_snapshots()) {
    needs_salts_ = true;
    TRY(index_.store(kFallbackMark));
  } else {
    published_.salts = random_salts();
    ++published_.change;
    if (state != sqlite::HeaderState::valid) TRY(init_checkpoint_info());
    TRY(index_.publish(1, {}, published_, kFallbackMark));
  }
  MutexLock lock(mutex_);
  view_ = {published_, page_size};
  base_ = AppliedMark{0, pos, page_count};
  return {};
}

Result<void> WalWriter::init_checkpoint_info() {
  constexpr std::array<IndexStore, 3> kNothing{
      {{IndexWord::backfilled, 0}, {IndexWord::backfill_attempted, 0}, {IndexWord::read_mark0, 0}}};
  TRY(index_.store(kNothing));
  for (std::uint32_t mark = 1; mark < 5; ++mark) {
    const auto byte = static_cast<ShmLock>(static_cast<std::uint32_t>(ShmLock::read0) + mark);
    if (!files_.try_lock(byte, 1)) continue;
    const IndexStore unused{static_cast<IndexWord>(mark), sqlite::kReadMarkNotUsed};
    const Result<void> stored = index_.store({&unused, 1});
    files_.unlock(byte, 1);
    TRY(stored);
  }
  return {};
}

Result<void> WalWriter::adopt_header(const WalIndexHeader& found) {
  std::array<std::byte, sqlite::kWalHeaderSize> bytes;
  TRY(read_full(files_.wal(), 0, bytes, files_.wal_name()));
  TRY_ASSIGN(const sqlite::WalHeader wal, sqlite::parse_wal_header(bytes));
  if (wal.page_size != found.page_size() || wal.salts != found.salts) {
    return make_error(Errc::corrupt,
                      files_.wal_name() + " is not the WAL that " + files_.shm_name() + " describes");
  }
  TRY(index_.reload());
  published_ = found;
  wal_ = wal;
  sequence_ = wal.checkpoint_sequence;
  page_size_ = wal.page_size;
  MutexLock lock(mutex_);
  view_ = {published_, page_size_};
  base_.reset();
  marks_.clear();
  return {};
}

Result<void> WalWriter::begin(bool adopt) {
  CHECK(!started_ && pages_.empty());
  if (!locked_) {
    TRY(files_.exclude_writers(ShmLock::write, options_.lock_wait_ms));
    locked_ = true;
  }
  WalIndexHeader now;
  const auto read = index_.read_header(now);
  const bool valid = read.has_value() && *read == sqlite::HeaderState::valid;
  if (valid && same_content(now, published_)) {
    published_.change = now.change;
    return {};
  }
  Result<void> adopted =
      read.has_error() ? Result<void>(read.error())
                       : make_error(Errc::internal, files_.wal_name() + " was written by another process");
  if (adopt && valid) adopted = adopt_header(now);
  if (adopted.has_error()) cancel();
  return adopted;
}

Result<bool> WalWriter::restart_due() const {
  if (published_.mx_frame == 0) return false;
  TRY_ASSIGN(const sqlite::CheckpointInfo info, index_.checkpoint_info());
  return info.backfilled == published_.mx_frame;
}

Result<void> WalWriter::try_restart() {
  CHECK(locked_ && !started_);
  TRY_ASSIGN(const bool due, restart_due());
  if (!due || !files_.try_lock(ShmLock::read1, 4)) return {};
  WalIndexHeader next = published_;
  next.mx_frame = 0;
  next.salts = next_salts(published_.salts);
  next.big_endian_checksums = 0;
  ++next.change;
  // The header first: a reader that still believes in the old frames then finds it changed (walRestartHdr).
  Result<void> restarted = index_.store(kFallbackMark);
  if (!restarted.has_error()) restarted = index_.publish(1, {}, next, kNoFrames);
  files_.unlock(ShmLock::read1, 4);
  TRY(restarted);
  ++sequence_;
  needs_salts_ = false;
  published_ = next;
  MutexLock lock(mutex_);
  view_.header = published_;
  if (!marks_.empty()) base_ = marks_.back();
  if (base_) base_->frame = 0;
  marks_.clear();
  return {};
}

Result<void> WalWriter::start_frames() {
  CHECK(locked_);
  started_ = true;
  used_ = 0;
  frame_open_ = false;
  if (published_.mx_frame == 0) {
    const FreshWalHeader fresh =
        make_wal_header(page_size_, sequence_, needs_salts_ ? random_salts() : published_.salts);
    wal_ = fresh.header;
    checksum_ = wal_.checksum;
    if (files_.writes_as_client()) {
      // As in SQLite. Under the old header, recovery would accept the old frames up to the first new one.
      write_at_ = fresh.bytes.size();
      TRY(files_.write_wal(0, fresh.bytes));
      return files_.sync_wal();
    }
    write_at_ = 0;
    if (buffer_.size() < fresh.bytes.size()) buffer_.resize(4096);
    std::ranges::copy(fresh.bytes, buffer_.begin());
    used_ = fresh.bytes.size();
  } else {
    checksum_ = published_.frame_checksum;
    write_at_ = sqlite::frame_offset(page_size_, published_.mx_frame + 1);
  }
  return {};
}

Result<void> WalWriter::add(Pgno pgno, ByteView page) {
  CHECK(page.size() == page_size_);
  if (!started_) TRY(start_frames());
  finish_frame(0);
  if (used_ >= kPieceSize) TRY(flush());
  const std::size_t end = used_ + sqlite::kWalFrameHeaderSize + page_size_;
  if (buffer_.size() < end)
    buffer_.resize(std::max(end, std::min(2 * buffer_.size(), kPieceSize + 2 * page_size_)));
  std::memcpy(buffer_.data() + used_ + sqlite::kWalFrameHeaderSize, page.data(), page.size());
  open_frame_ = used_;
  frame_open_ = true;
  used_ = end;
  pages_.push_back(pgno.value());
  return {};
}

void WalWriter::finish_frame(std::uint32_t commit) {
  if (!frame_open_) return;
  const ByteSpan head = ByteSpan(buffer_).subspan(open_frame_, sqlite::kWalFrameHeaderSize);
  const ByteView page = ByteView(buffer_).subspan(open_frame_ + sqlite::kWalFrameHeaderSize, page_size_);
  checksum_ = sqlite::write_frame_header(pages_.back(), commit, wal_, page, checksum_, head);
  frame_open_ = false;
}

Result<void> WalWriter::flush() {
  CHECK(locked_ && !frame_open_);
  TRY(files_.write_wal(write_at_, ByteView(buffer_).first(used_)));
  write_at_ += used_;
  used_ = 0;
  return {};
}

Result<void> WalWriter::reserve() {
  return index_.reserve(published_.mx_frame + frames_added());
}

Result<void> WalWriter::seal(std::uint32_t commit) {
  if (pages_.empty()) return {};
  CHECK(locked_ && frame_open_ && commit != 0);
  finish_frame(commit);
  return flush();
}

Result<void> WalWriter::publish(const Pos& pos, std::uint32_t commit) {
  CHECK(locked_);
  if (!pages_.empty()) {
    CHECK(!frame_open_ && used_ == 0);  // the frames are sealed and in the file
    WalIndexHeader next = published_;
    next.mx_frame += frames_added();
    next.page_count = commit;
    next.page_size_code = sqlite::encode_page_size(page_size_);
    next.big_endian_checksums = wal_.big_endian_checksums ? 1 : 0;
    next.salts = wal_.salts;
    next.frame_checksum = checksum_;
    ++next.change;
    TRY(index_.publish(published_.mx_frame + 1, pages_, next, {}));
    published_ = next;
  }
  {
    MutexLock lock(mutex_);
    view_ = {published_, page_size_};
    add_mark({published_.mx_frame, pos, commit});
  }
  cancel();
  return {};
}

void WalWriter::add_mark(const AppliedMark& mark) {
  if (mark.frame == 0) {
    base_ = mark;
    return;
  }
  if (!marks_.empty() && marks_.back().frame == mark.frame) marks_.pop_back();
  marks_.push_back(mark);
  if (marks_.size() <= kMaxMarks) return;
  // A reader pins the WAL: keep every second mark. A backfill is then recorded as a little older than it is.
  for (std::size_t i = 1; 2 * i < marks_.size(); ++i) marks_[i] = marks_[2 * i];
  const AppliedMark newest = mark;
  marks_.resize((marks_.size() + 1) / 2);
  if (marks_.back().frame != newest.frame) marks_.push_back(newest);
}

void WalWriter::cancel() {
  started_ = false;
  frame_open_ = false;
  used_ = 0;
  pages_.clear();
  if (buffer_.size() > kKeptBuffer) Bytes().swap(buffer_);
  if (pages_.capacity() > kKeptBuffer) std::vector<std::uint32_t>().swap(pages_);
  release();
}

void WalWriter::release() {
  if (!locked_) return;
  locked_ = false;
  if (options_.lend_write_lock) return files_.lend_write_lock();
  if (!options_.hold_write_locks && !release_deferred_) files_.unlock(ShmLock::write, 1);
}

void WalWriter::release_deferred() {
  if (release_deferred_ && !locked_ && !options_.hold_write_locks) files_.unlock(ShmLock::write, 1);
  release_deferred_ = false;
}

WalWriter::View WalWriter::view() const {
  MutexLock lock(mutex_);
  return view_;
}

std::optional<AppliedMark> WalWriter::reached(std::uint32_t frame) const {
  MutexLock lock(mutex_);
  const auto after =
      std::upper_bound(marks_.begin(), marks_.end(), frame,
                       [](std::uint32_t f, const AppliedMark& mark) { return f < mark.frame; });
  return after == marks_.begin() ? base_ : std::optional<AppliedMark>(*std::prev(after));
}

Result<void> WalWriter::start_over(std::uint32_t page_size, std::uint32_t page_count, const Pos& pos,
                                   sqlite::Salts salts, std::uint32_t checkpoint_sequence) {
  CHECK(!started_ && valid_page_size(page_size));
  page_size_ = page_size;
  sequence_ = checkpoint_sequence;
  published_.mx_frame = 0;
  published_.page_count = page_count;
  published_.page_size_code = sqlite::encode_page_size(page_size);
  published_.big_endian_checksums = 0;
  published_.salts = salts;
  ++published_.change;
  // Readers are locked out, so the order that a restart needs does not apply.
  TRY(index_.store(kNoFrames));
  TRY(index_.publish(1, {}, published_, {}));
  MutexLock lock(mutex_);
  view_ = {published_, page_size};
  base_ = AppliedMark{0, pos, page_count};
  marks_.clear();
  return {};
}

Result<std::unique_ptr<WalWriter>> WalWriter::resume(LiveFiles& files, LiveIndex& index,
                                                     const WalWriterOptions& options) {
  TRY(index.reserve(1));
  std::unique_ptr<WalWriter> writer(new WalWriter(files, index, options));
  TRY(files.exclude_writers(ShmLock::write, options.lock_wait_ms));
  writer->locked_ = true;
  if (options.hold_write_locks) TRY(files.exclude_writers(ShmLock::checkpoint, options.lock_wait_ms));
  TRY(writer->repair_index());
  return writer;
}

std::unique_ptr<WalWriter> WalWriter::block(LiveFiles& files, LiveIndex& index, std::uint32_t page_size,
                                            const WalWriterOptions& options) {
  std::unique_ptr<WalWriter> writer(new WalWriter(files, index, options));
  writer->locked_ = true;
  writer->page_size_ = page_size;
  MutexLock lock(writer->mutex_);
  writer->view_.page_size = page_size;
  return writer;
}

//   the previous process died       state found                  repair
//   writing frames or the log       leftovers beyond mxFrame     none: the next append overwrites them
//   between the header copies       torn: [0] old, [1] new       publish [0] again
//   writing copy [0]                torn: [0] invalid, [1] new   publish [1] again
//   after a WAL restart's header    mxFrame 0, old nBackfill     set nBackfill to 0
//   during a backfill               some pages copied            none: the next backfill repeats it
Result<void> WalWriter::repair_index() {
  TRY(index_.store(kFallbackMark));
  sqlite::WalIndexHeader found;
  TRY_ASSIGN(const sqlite::HeaderState state, index_.read_header(found));
  if (state == sqlite::HeaderState::invalid || found.version != sqlite::kWalIndexVersion)
    return make_error(Errc::corrupt, files_.shm_name() + " has no valid header");
  // Republish a header that clients wrote, to mark it as the node's (storage/recovery/unlogged_commits.h).
  const bool ours = found.unused != 0 && !sqlite::published_by_others(found);
  if (state == sqlite::HeaderState::torn || (!ours && !keeps_snapshots()))
    TRY(index_.publish(found.mx_frame + 1, {}, found, {}));
  if (found.mx_frame != 0) {
    TRY(index_.reserve(found.mx_frame));
    return adopt_header(found);
  }
  constexpr std::array<IndexStore, 2> kNothing{
      {{IndexWord::backfilled, 0}, {IndexWord::backfill_attempted, 0}}};
  TRY(index_.store(kNothing));
  std::array<std::byte, sqlite::kWalHeaderSize> bytes;
  TRY(read_full(files_.wal(), 0, bytes, files_.wal_name()));
  TRY_ASSIGN(const sqlite::WalHeader wal, sqlite::parse_wal_header(bytes));
  published_ = found;
  page_size_ = found.page_size();
  sequence_ = wal.checkpoint_sequence + 1;
  MutexLock lock(mutex_);
  view_ = {published_, page_size_};
  return {};
}

Result<void> WalWriter::catch_up() {
  CHECK(!started_);
  sqlite::WalIndexHeader now;
  TRY_ASSIGN(const sqlite::HeaderState state, index_.read_header(now));
  if (state == sqlite::HeaderState::invalid)
    return make_error(Errc::corrupt, files_.shm_name() + " has no valid header");
  if (state == sqlite::HeaderState::torn) TRY(index_.publish(now.mx_frame + 1, {}, now, {}));
  if (now.mx_frame != published_.mx_frame || now.salts != published_.salts) return adopt_header(now);
  published_.change = now.change;
  return {};
}

Result<void> WalWriter::end_frames() {
  CHECK(!started_);
  TRY_ASSIGN(const std::uint64_t size, file_size(files_.wal(), files_.wal_name()));
  if (published_.mx_frame == 0) {
    const FreshWalHeader fresh = size <= sqlite::kWalHeaderSize
                                     ? make_idle_wal_header(page_size_)
                                     : make_wal_header(page_size_, sequence_, published_.salts);
    return files_.write_wal(0, fresh.bytes);
  }
  const std::uint64_t end = sqlite::frame_offset(page_size_, published_.mx_frame + 1);
  constexpr std::array<std::byte, sqlite::kWalFrameHeaderSize> kNoFrame{};
  return size > end ? files_.write_wal(end, kNoFrame) : Result<void>();
}

void WalWriter::note_position(const Pos& pos, std::uint32_t page_count) {
  MutexLock lock(mutex_);
  add_mark({published_.mx_frame, pos, page_count});
}

}  // namespace sluice::storage
