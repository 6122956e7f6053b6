// WalWriter after a hot restart, and before the WAL becomes a primary's.
#include <array>

#include "base/check.h"
#include "base/os.h"
#include "storage/wal/fresh_wal.h"
#include "storage/wal/wal_writer.h"

namespace sluice::storage::apply {

using sqlite::ShmLock;

Result<std::unique_ptr<WalWriter>> WalWriter::resume(LiveFiles& files, LiveIndex& index,
                                                     const WalWriterOptions& options) {
  TRY(index.reserve(1));
  std::unique_ptr<WalWriter> writer(new WalWriter(files, index, options));
  TRY(files.lock(ShmLock::write, 1, options.lock_wait_ms));
  writer->locked_ = true;
  if (options.hold_write_locks) TRY(files.lock(ShmLock::checkpoint, 1, options.lock_wait_ms));
  TRY(writer->take_up_again());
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

//   the process before us died               what is found                       what is done
//   while it wrote frames, or the log        leftovers behind mxFrame            nothing: the next append
//   overwrites them between the two copies of the header     torn: [0] old, [1] new              [0] again
//   while it wrote copy [0]                  torn: [0] wrong, [1] new            [1] again
//   after a restart's header                 mxFrame 0, nBackfill of before      nBackfill 0
//   in a backfill                            part of it in the file              the next backfill starts
//   where this one did
Result<void> WalWriter::take_up_again() {
  sqlite::WalIndexHeader found;
  TRY_ASSIGN(const sqlite::HeaderState state, index_.read_header(found));
  if (state == sqlite::HeaderState::invalid || found.version != sqlite::kWalIndexVersion)
    return make_error(Errc::corrupt, files_.shm_name() + " has no valid header");
  // Also what a primary's clients published last: from here on it is ours, see
  // storage/recovery/unlogged_commits.h.
  const bool ours = found.unused != 0 && !sqlite::published_by_others(found);
  if (state == sqlite::HeaderState::torn || !ours) TRY(index_.publish(found.mx_frame + 1, {}, found, {}));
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
  mine_ = found;
  page_size_ = found.page_size();
  sequence_ = wal.checkpoint_sequence + 1;
  MutexLock lock(mutex_);
  view_ = {mine_, page_size_};
  return {};
}

Result<void> WalWriter::catch_up(bool locked) {
  CHECK(!started_);
  sqlite::WalIndexHeader now;
  TRY_ASSIGN(const sqlite::HeaderState state, index_.read_header(now));
  if (state == sqlite::HeaderState::invalid || (state == sqlite::HeaderState::torn && !locked))
    return make_error(Errc::corrupt, files_.shm_name() + " has no valid header");
  if (locked && (state == sqlite::HeaderState::torn || sqlite::published_by_others(now)))
    TRY(index_.publish(now.mx_frame + 1, {}, now, {}));
  if (now.mx_frame != mine_.mx_frame || now.salts != mine_.salts) return adopt_header(now);
  mine_.change = now.change;
  return {};
}

Result<void> WalWriter::end_frames() {
  CHECK(!started_);
  if (mine_.mx_frame == 0)
    return files_.write_wal(0, make_wal_header(page_size_, sequence_, mine_.salts).bytes);
  const std::uint64_t end = sqlite::frame_offset(page_size_, mine_.mx_frame + 1);
  TRY_ASSIGN(const std::uint64_t size, file_size(files_.wal(), files_.wal_name()));
  constexpr std::array<std::byte, sqlite::kWalFrameHeaderSize> kNoFrame{};
  return size > end ? files_.write_wal(end, kNoFrame) : Result<void>();
}

void WalWriter::note_position(const Pos& pos, std::uint32_t page_count) {
  MutexLock lock(mutex_);
  add_mark({mine_.mx_frame, pos, page_count});
}

}  // namespace sluice::storage::apply
