#include "storage/sqlite/committed_view.h"

#include <algorithm>

#include "storage/sqlite/checksum_vfs.h"
#include "storage/sqlite/database_format.h"
#include "storage/sqlite/wal_reader.h"

namespace sluice::sqlite {
namespace {

std::uint64_t largest_possible_size(std::uint64_t file_bytes, std::uint32_t records,
                                    std::uint32_t page_size) {
  return std::uint64_t{max_pages(file_bytes, page_size, records)} * page_size;
}

}  // namespace

Result<CommittedView::Ptr> CommittedView::through_journal(FilePtr database, FilePtr journal,
                                                          IsUncommitted is_uncommitted) {
  TRY_ASSIGN(const std::uint64_t file_bytes, database->size());
  if (file_bytes == 0) return Ptr();  // hasHotJournal() deletes the journal of an empty file
  const std::shared_ptr<CommittedView> view(new CommittedView(std::move(database), std::move(journal)));
  const auto note = [&view](Pgno pgno, std::uint64_t at) { view->offsets_[pgno.value()] = at; };
  const auto summary = scan_journal_content(*view->side_, note);
  if (summary.has_error() && summary.error().code == Errc::not_found) return Ptr();
  if (summary.has_error()) return summary.error();
  if (!summary->super_journal.empty()) {
    TRY_ASSIGN(const bool uncommitted, is_uncommitted(summary->super_journal));
    if (!uncommitted) return Ptr();
  }
  view->page_size_ = summary->first.page_size;
  view->records_ = summary->records;
  view->size_ = std::min(std::uint64_t{summary->first.original_pages} * view->page_size_,
                         largest_possible_size(file_bytes, view->records_, view->page_size_));
  return Ptr(view);
}

Result<CommittedView::Ptr> CommittedView::through_wal(FilePtr database, FilePtr wal,
                                                      std::uint32_t last_frame) {
  TRY_ASSIGN(const std::uint64_t file_bytes, database->size());
  if (file_bytes == 0) return Ptr();  // pagerOpenWalIfPresent() deletes the WAL of an empty file
  const auto header = read_wal_header(*wal);
  if (header.has_error()) {
    if (header.error().code == Errc::not_found || header.error().code == Errc::corrupt) return Ptr();
    return header.error();
  }
  const std::shared_ptr<CommittedView> view(new CommittedView(std::move(database), std::move(wal)));
  view->page_size_ = header->page_size;
  const auto note = [&view, last_frame](const ScannedFrame& frame) -> Result<void> {
    if (frame.frame > last_frame) return {};
    view->records_ = frame.frame;
    view->size_ = std::uint64_t{frame.commit} * view->page_size_;
    view->offsets_[frame.pgno] = frame_offset(view->page_size_, frame.frame) + kWalFrameHeaderSize;
    return {};
  };
  const WalPosition start{header->salts, 0, header->checksum};
  TRY(scan_wal(*view->side_, *header, start, note));
  if (view->size_ == 0) return Ptr();
  TRY_ASSIGN(view->sets_checksums_, uses_checksum_vfs(*view->database_, view->page_size_));
  if (view->size_ > largest_possible_size(file_bytes, view->records_, view->page_size_))
    return make_error(Errc::corrupt,
                      view->side_->path() + " belongs to a larger database than " + view->path());
  return Ptr(view);
}

Result<std::size_t> CommittedView::read_replacement(std::uint64_t page_at, std::size_t within,
                                                    ByteSpan out) const {
  if (!sets_checksums_) return side_->read_at(page_at + within, out);
  Bytes page(page_size_);
  TRY_ASSIGN(const std::size_t n, side_->read_at(page_at, page));
  if (n != page.size()) return std::size_t{0};
  set_vfs_checksum(page);
  std::copy_n(page.data() + within, out.size(), out.data());
  return out.size();
}

Result<std::size_t> CommittedView::read_at(std::uint64_t offset, ByteSpan out) const {
  const std::size_t total = offset < size_ ? std::min<std::uint64_t>(out.size(), size_ - offset) : 0;
  for (std::size_t done = 0; done < total;) {
    const std::uint64_t at = offset + done;
    const std::size_t within = at % page_size_;
    const ByteSpan piece = out.subspan(done, std::min<std::size_t>(total - done, page_size_ - within));
    const auto found = offsets_.find(at / page_size_ + 1);
    const bool replaced = found != offsets_.end();
    TRY_ASSIGN(const std::size_t n,
               replaced ? read_replacement(found->second, within, piece) : database_->read_at(at, piece));
    if (replaced && n != piece.size())
      return make_error(Errc::busy, side_->path() + " was truncated while it was being read");
    std::fill(piece.begin() + static_cast<std::ptrdiff_t>(n), piece.end(), std::byte{0});
    done += piece.size();
  }
  return total;
}

Result<void> CommittedView::write_to(File& file) const {
  TRY(for_each_change([&file](std::uint64_t at, ByteView page) { return file.write_at(at, page); }));
  TRY(file.truncate(size_));
  return file.sync_data();
}

Result<void> CommittedView::for_each_change(FunctionRef<Result<void>(std::uint64_t, ByteView)> visit) const {
  Bytes page(page_size_);
  for (const auto& entry : offsets_) {
    const std::uint64_t offset = (entry.first - 1) * page_size_;
    if (offset >= size_) break;
    TRY(read_at(offset, page));
    TRY(visit(offset, page));
  }
  return {};
}

}  // namespace sluice::sqlite
