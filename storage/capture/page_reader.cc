#include "storage/capture/page_reader.h"

#include <algorithm>
#include <utility>

#include "base/log.h"
#include "storage/capture/commit.h"
#include "storage/ltx/checksum.h"
#include "storage/sqlite/checksum_vfs.h"

namespace sluice::storage {

Result<void> PageReader::extend_overlay(bool use_index) {
  // For an unpublished frame, the wal-index can still have the page number from before the WAL's restart.
  if (database_.is_publishing()) use_index = false;
  return cursor_.overlay().extend(*files_.wal(), cursor_.header().page_size, cursor_.position().frame,
                                  use_index ? files_.index().get() : nullptr);
}

Result<ByteView> PageReader::as_backfilled(ByteView page, ByteSpan buffer) {
  TRY_ASSIGN(const FormatTracker::Traits file, format_.traits());
  if (!file.has_checksum) return page;
  if (page.data() != buffer.data()) std::ranges::copy(page, buffer.begin());
  sqlite::set_vfs_checksum(buffer);
  return ByteView(buffer);
}

// Gives a page from the WAL the form that it has in the log. Returns false if the log has other content.
Result<bool> PageReader::as_logged(Pgno pgno, Checksum known, ByteSpan page) {
  if (known != Checksum{}) return sqlite::match_logged_page(pgno, page, known);
  TRY(as_backfilled(page, page));
  return true;
}

Result<ByteView> PageReader::read(Pgno pgno, ByteSpan out) {
  if (files_.wal() == nullptr || !cursor_.has_frames()) return files_.read_page(pgno, out);
  const bool live = files_.liveness() == Liveness::live;
  TRY(extend_overlay(live));
  std::uint32_t backfilled = 0;
  if (live) {
    TRY_ASSIGN(const IndexState index, files_.index()->read());
    if (index.state != sqlite::HeaderState::invalid && cursor_.tracks(index.header.salts))
      backfilled = index.checkpoint.backfilled;
  }
  if (const auto frame = cursor_.overlay().frame_of(pgno); frame && *frame > backfilled) {
    TRY_ASSIGN(const bool intact, frames_.try_read_page(*frame, out));
    if (intact) return as_backfilled(out, out);
  }
  return files_.read_page(pgno, out);
}

// A snapshot reads the file in order, one page at a time. The checksum detects stale read-ahead data.
bool PageReader::read_sequential(Pgno pgno, Checksum known, ByteSpan out) {
  constexpr std::size_t kBytes = 128u << 10;
  const std::uint32_t page = pgno.value();
  const bool sequential = std::exchange(last_read_, page) + 1 == page;
  const std::size_t pages = read_ahead_.size() / out.size();
  if (page < first_ahead_ || page - first_ahead_ >= pages || read_ahead_.size() % out.size() != 0) {
    drop_read_ahead();
    if (!sequential || files_.database() == nullptr || known == Checksum{}) return false;
    Bytes run(kBytes);
    const auto n = files_.database()->read_at(std::uint64_t{page - 1} * out.size(), run);
    if (n.has_error() || *n < out.size()) return false;
    run.resize(*n / out.size() * out.size());
    read_ahead_ = std::move(run);
    first_ahead_ = page;
  }
  const std::size_t offset = std::size_t{page - first_ahead_} * out.size();
  const ByteView content = ByteView(read_ahead_).subspan(offset, out.size());
  const bool current = ltx::page_checksum(pgno, content) == known;
  if (current) std::copy(content.begin(), content.end(), out.begin());
  if (offset + out.size() == read_ahead_.size()) drop_read_ahead();
  return current;
}

Result<void> PageReader::read_verified(Pgno pgno, const FrameSet* pending, ByteSpan out) {
  const Checksum known = locked_checksums(database_).get(pgno);
  if (const auto* entry = pending != nullptr ? pending->find(pgno) : nullptr) {
    TRY_ASSIGN(const bool intact, frames_.try_read_page(entry->frame, out));
    if (intact && sqlite::match_logged_page(pgno, out, known)) return {};
    return make_error(Errc::busy, fmt::format("{}: page {} belongs to a commit that is being reverted",
                                              files_.name(), pgno.value()));
  }
  if (files_.wal() != nullptr && cursor_.has_frames()) {
    const Result<void> extended = extend_overlay(files_.liveness() == Liveness::live);
    // A client with a private wal-index may have checkpointed and emptied the WAL. The checksum will tell.
    if (extended.has_error() && known == Checksum{}) return extended;
    if (const auto frame = cursor_.overlay().frame_of(pgno)) {
      TRY_ASSIGN(const bool intact, frames_.try_read_page(*frame, out));
      TRY_ASSIGN(const bool logged, as_logged(pgno, known, out));
      if (intact && logged) return {};
    }
  }
  if (read_sequential(pgno, known, out)) return {};
  TRY(files_.read_page(pgno, out));
  if (known == Checksum{} || ltx::page_checksum(pgno, out) == known) return {};
  return make_error(Errc::corrupt, fmt::format("{}: page {} does not have the content of position {}",
                                               files_.name(), pgno.value(), database_.pos()));
}

// Pages that are only in the database file do not depend on the WAL. They are read only if a WAL page has no
// recorded checksum, so that the database checksum has to prove it.
Result<bool> PageReader::wal_matches_log() {
  const std::uint32_t page_size = cursor_.header().page_size;
  const std::uint32_t pages = database_.page_count();
  if (page_size != database_.page_size()) return false;
  TRY_ASSIGN(const auto last, frames_.header(cursor_.position().frame));
  if (!last || last->commit != pages) return false;
  cursor_.overlay().clear();
  TRY(extend_overlay(false));
  std::unordered_map<std::uint32_t, Checksum> unknown;
  Bytes page(page_size);
  for (const auto& [number, frame] : cursor_.overlay().pages()) {
    const Pgno pgno(number);
    if (number == 0 || number > pages || pgno == lock_page(page_size)) continue;
    const std::uint64_t at = sqlite::frame_offset(page_size, frame) + sqlite::kWalFrameHeaderSize;
    TRY_ASSIGN(const std::size_t n, files_.wal()->read_at(at, page));
    if (n != page_size) return false;
    const Checksum known = locked_checksums(database_).get(pgno);
    TRY_ASSIGN(const bool logged, as_logged(pgno, known, page));
    if (!logged) return false;
    if (known == Checksum{}) unknown.emplace(number, ltx::page_checksum(pgno, page));
  }
  if (unknown.empty()) return true;
  Checksum total = kEmptyChecksum;
  for (std::uint32_t number = 1; number <= pages; ++number) {
    const Pgno pgno(number);
    if (pgno == lock_page(page_size)) continue;
    Checksum sum = locked_checksums(database_).get(pgno);
    if (const auto it = unknown.find(number); it != unknown.end()) sum = it->second;
    if (sum == Checksum{}) {
      TRY(files_.read_page(pgno, page));
      sum = ltx::page_checksum(pgno, page);
    }
    total = ltx::toggle(total, sum);
  }
  return total == database_.pos().checksum;
}

}  // namespace sluice::storage
