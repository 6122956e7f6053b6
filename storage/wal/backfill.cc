#include "storage/wal/backfill.h"

#include <sys/uio.h>

#include <algorithm>
#include <array>

#include "base/check.h"
#include "base/os.h"
#include "storage/ltx/checksum.h"
#include "storage/sqlite/checksum_vfs.h"

namespace sluice::storage {

using sqlite::ShmLock;

namespace {

/// Fills `out` with the pages of consecutive WAL frames, starting with the frame at `offset`.
Result<void> read_pages_of_frames(int fd, std::uint64_t offset, ByteSpan out, std::size_t page_size,
                                  const std::string& what) {
  constexpr std::size_t kFrames = 64;
  std::array<std::byte, sqlite::kWalFrameHeaderSize> header{};  // frame headers are discarded
  std::array<iovec, 2 * kFrames> parts;
  while (!out.empty()) {
    const std::size_t frames = std::min(out.size() / page_size, kFrames);
    for (std::size_t i = 0; i < frames; ++i) {
      parts[2 * i] = {header.data(), header.size()};
      parts[2 * i + 1] = {out.data() + i * page_size, page_size};
    }
    const std::size_t size = frames * (header.size() + page_size);
    const ssize_t n = ::preadv(fd, parts.data(), static_cast<int>(2 * frames), static_cast<off_t>(offset));
    if (n < 0 && errno == EINTR) continue;
    if (n < 0) return errno_error("read " + what, errno);
    if (static_cast<std::size_t>(n) != size) {
      return make_error(Errc::corrupt,
                        what + " ends at byte " + std::to_string(offset + static_cast<std::size_t>(n)));
    }
    offset += size;
    out = out.subspan(frames * page_size);
  }
  return {};
}

constexpr std::size_t kRunSize = std::size_t{256} << 10;
/// Ranges of the page cache this close together are dropped in one request; clean pages between them are read
/// again.
constexpr std::uint64_t kMergeGap = std::uint64_t{64} << 10;

ShmLock read_lock(std::uint32_t mark) {
  return static_cast<ShmLock>(static_cast<std::uint32_t>(ShmLock::read0) + mark);
}

class Run {
 public:
  Run(LiveFiles& files, LiveIndex& index, const WalWriter::View& view, BackfillBuffers& buffers,
      LoggedChecksum logged)
      : files_(files), index_(index), view_(view), buffers_(buffers), logged_(logged) {}

  /// Returns the last frame that all readers allow to be backfilled. Advances the unused read marks
  /// for clients with a read-only -shm, except the last one, which rests at 0 (see wal_writer.cc).
  Result<std::uint32_t> safe_frame() {
    std::uint32_t safe = view_.header.mx_frame;
    TRY_ASSIGN(const sqlite::CheckpointInfo info, index_.checkpoint_info());
    for (std::uint32_t mark = 1; mark < 5; ++mark) {
      const std::uint32_t frame = info.read_marks[mark];
      if (frame == view_.header.mx_frame) continue;
      if (files_.try_lock(read_lock(mark), 1)) {
        const IndexStore moved{static_cast<IndexWord>(mark), mark == 4 ? 0 : view_.header.mx_frame};
        const Result<void> stored = index_.store({&moved, 1});
        files_.unlock(read_lock(mark), 1);
        TRY(stored);
      } else {
        safe = std::min(safe, frame);
      }
    }
    return safe;
  }

  Result<void> copy(std::uint32_t from, std::uint32_t safe) {
    TRY(collect(from, safe));
    TRY_ASSIGN(const std::uint64_t size, file_size(files_.database(), files_.name()));
    const std::uint64_t page_size = view_.page_size;
    if (!buffers_.pages.empty() && size < buffers_.pages.back().first * page_size) {
      TRY(files_.resize_for_backfill(buffers_.pages.back().first * page_size));
    }
    TRY(write_pages());
    // Shrink the file only if no commit was published since: a later one may have grown the database.
    sqlite::WalIndexHeader now;
    TRY_ASSIGN(const sqlite::HeaderState state, index_.read_header(now));
    const bool newest = safe == view_.header.mx_frame && state == sqlite::HeaderState::valid &&
                        now.change == view_.header.change && now.mx_frame == safe;
    if (newest && size > view_.header.page_count * page_size) {
      TRY(files_.resize_for_backfill(view_.header.page_count * page_size));
    }
    // A primary has no log to recover from, and any writer may restart the WAL after this backfill.
    if (files_.writes_as_client()) return files_.sync_database();
    drop_cached();
    return {};
  }

 private:
  /// The last frame of each page in (from, safe], ordered by page. Pages beyond the end of the database are
  /// left out.
  Result<void> collect(std::uint32_t from, std::uint32_t safe) {
    auto& pages = buffers_.pages;
    pages.clear();
    pages.reserve(safe - from);
    for (std::uint32_t frame = from + 1; frame <= safe; ++frame) {
      const std::uint32_t pgno = index_.page_of(frame);
      if (pgno == 0) {
        return make_error(Errc::corrupt,
                          files_.shm_name() + " has no page for frame " + std::to_string(frame));
      }
      if (pgno <= view_.header.page_count) pages.emplace_back(pgno, frame);
    }
    std::sort(pages.begin(), pages.end());
    std::size_t kept = 0;
    for (std::size_t i = 0; i < pages.size(); ++i) {
      if (i + 1 < pages.size() && pages[i + 1].first == pages[i].first) continue;
      pages[kept++] = pages[i];
    }
    pages.resize(kept);
    return {};
  }

  Result<void> write_pages() {
    const std::size_t page_size = view_.page_size;
    const auto& pages = buffers_.pages;
    Bytes first(page_size);
    const bool checksummed =
        read_full(files_.database(), 0, first, files_.name()).has_value() && sqlite::uses_checksum_vfs(first);
    for (std::size_t i = 0; i < pages.size();) {
      const std::size_t most = std::max<std::size_t>(kRunSize / page_size, 1);
      std::size_t n = 1;
      while (n < most && i + n < pages.size() && pages[i + n].first == pages[i].first + n) ++n;
      if (buffers_.run.size() < n * page_size) buffers_.run.resize(n * page_size);
      for (std::size_t k = 0; k < n;) {
        std::size_t together = 1;
        while (k + together < n && pages[i + k + together].second == pages[i + k].second + together)
          ++together;
        const std::uint64_t at = sqlite::frame_offset(view_.page_size, pages[i + k].second);
        TRY(read_pages_of_frames(files_.wal(), at,
                                 ByteSpan(buffers_.run).subspan(k * page_size, together * page_size),
                                 page_size, files_.wal_name()));
        k += together;
      }
      for (std::size_t k = 0; checksummed && k < n; ++k)
        complete_page(Pgno(pages[i + k].first), ByteSpan(buffers_.run).subspan(k * page_size, page_size));
      const std::uint64_t offset = std::uint64_t{pages[i].first - 1} * page_size;
      TRY(files_.write_database(offset, ByteView(buffers_.run).first(n * page_size)));
      i += n;
    }
    return {};
  }

  /// A frame that a client of the checksum VFS wrote lacks the checksum that the logged page has.
  void complete_page(Pgno pgno, ByteSpan page) const {
    if (ltx::page_checksum(pgno, page) != logged_(pgno)) sqlite::set_vfs_checksum(page);
  }

  void drop_cached() {
    const std::uint64_t page_size = view_.page_size;
    std::uint64_t begin = 0;
    std::uint64_t end = 0;
    for (const auto& [pgno, frame] : buffers_.pages) {
      const std::uint64_t offset = (pgno - 1) * page_size;
      if (end != 0 && offset > end + kMergeGap) {
        files_.access().invalidate(files_.name(), begin, end - begin);
        end = 0;
      }
      if (end == 0) begin = offset;
      end = offset + page_size;
    }
    if (end != 0) files_.access().invalidate(files_.name(), begin, end - begin);
  }

  LiveFiles& files_;
  LiveIndex& index_;
  const WalWriter::View& view_;
  BackfillBuffers& buffers_;
  LoggedChecksum logged_;
};

Result<void> store(LiveIndex& index, IndexWord word, std::uint32_t value) {
  const IndexStore one{word, value};
  return index.store({&one, 1});
}

/// CKPT is held.
Result<void> run_locked(LiveFiles& files, LiveIndex& index, const WalWriter::View& view,
                        BackfillBuffers& buffers, LoggedChecksum logged, BackfillResult& result) {
  Run run(files, index, view, buffers, logged);
  TRY_ASSIGN(const std::uint32_t safe, run.safe_frame());
  if (result.backfilled >= safe || !files.try_lock(ShmLock::read0, 1)) return {};
  CHECK(safe <= view.header.mx_frame);  // later frames may not be in the synced log
  Result<void> status = store(index, IndexWord::backfill_attempted, safe);
  if (!status.has_error()) status = run.copy(result.backfilled, safe);
  // New readers now take these pages from the database file, so it and the page cache must be current.
  if (!status.has_error()) status = store(index, IndexWord::backfilled, safe);
  files.unlock(ShmLock::read0, 1);
  TRY(status);
  result.backfilled = safe;
  result.complete = safe == view.header.mx_frame;
  return {};
}

}  // namespace

Result<BackfillResult> backfill(LiveFiles& files, LiveIndex& index, const WalWriter& writer,
                                BackfillBuffers& buffers, const std::function<Result<void>()>& sync_log,
                                LoggedChecksum logged) {
  // Take the view before the sync, so that the sync covers all of its frames.
  const WalWriter::View view = writer.view();
  BackfillResult result;
  result.mx_frame = view.header.mx_frame;
  TRY_ASSIGN(const sqlite::CheckpointInfo before, index.checkpoint_info());
  result.backfilled = before.backfilled;
  result.complete = result.backfilled >= result.mx_frame;
  if (result.complete) return result;
  TRY(sync_log());
  if (!writer.holds_write_locks() && !files.try_lock(ShmLock::checkpoint, 1)) return result;
  const Result<void> status = run_locked(files, index, view, buffers, logged, result);
  if (!writer.holds_write_locks()) files.unlock(ShmLock::checkpoint, 1);
  if (buffers.run.size() > (std::size_t{64} << 10)) Bytes().swap(buffers.run);
  if (buffers.pages.capacity() > 65536)
    std::vector<std::pair<std::uint32_t, std::uint32_t>>().swap(buffers.pages);
  TRY(status);
  return result;
}

}  // namespace sluice::storage
