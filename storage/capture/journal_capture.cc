#include "storage/capture/journal_capture.h"

#include <algorithm>

#include "base/check.h"
#include "base/log.h"
#include "storage/ltx/checksum.h"
#include "storage/sqlite/freelist.h"
#include "storage/sqlite/journal.h"

namespace sluice::storage {
namespace {

/// The old pages in a rollback journal. It reads the journal only when the first one is needed.
class JournaledPages {
 public:
  JournaledPages(const DatabaseFiles& files, std::uint32_t page_size)
      : files_(files), page_size_(page_size) {}

  /// The result is valid until the next call, and empty if the journal lacks the page.
  Result<ByteView> read(Pgno pgno) {
    if (page_.empty()) {
      page_.resize(page_size_);
      TRY_ASSIGN(journal_, files_.open("-journal"));
      if (journal_ != nullptr)
        TRY(sqlite::scan_journal_content(*journal_,
                                         [this](Pgno old, std::uint64_t at) { offsets_[old] = at; }));
    }
    const auto offset = offsets_.find(pgno);
    if (offset == offsets_.end()) return ByteView();
    TRY_ASSIGN(const std::size_t size, journal_->read_at(offset->second, page_));
    return ByteView(page_).first(size);
  }

 private:
  const DatabaseFiles& files_;
  const std::uint32_t page_size_;
  std::shared_ptr<File> journal_;
  std::map<Pgno, std::uint64_t> offsets_;
  Bytes page_;
};

}  // namespace

void JournalCapture::transition(State next) {
  CHECK(state_ == State::idle || next != State::hot_journal);
  state_ = next;
}

void JournalCapture::begin() {
  files_.set_rolled_back_view(nullptr);
  transition(State::in_transaction);
}

void JournalCapture::adopt_hot_journal() {
  if (!is_active()) transition(State::hot_journal);
  dirty_.add_all();
}

void JournalCapture::finish() {
  files_.set_rolled_back_view(nullptr);
  transition(State::idle);
  clear_dirty();
  rescans_.clear(Rescan::unjournaled);
}

// The transaction may be half written, or committed by the removal of a super-journal. Its pages are compared
// when the journal ends.
Result<void> JournalCapture::load_hot_journal(const File& journal) {
  TRY_ASSIGN(const bool content, sqlite::journal_has_content(journal));
  if (!content) return {};
  const auto mark = [this](Pgno pgno) { dirty_.add(pgno.value(), pgno.value()); };
  const auto mark_all = [this](const Error& error) -> Result<void> {
    LOG_WARN("{}; the whole database will be compared when its journal ends", error.message);
    dirty_.add_all();
    return {};
  };
  const auto summary = sqlite::scan_journal(journal, mark);
  if (summary.has_error() && summary.error().code == Errc::not_found) return {};
  transition(State::hot_journal);
  if (summary.has_error()) return mark_all(summary.error());
  TRY_ASSIGN(const std::uint64_t size, files_.database()->size());
  const std::uint32_t page_size =
      database_.page_size() != 0 ? database_.page_size() : summary->first.page_size;
  const auto pages = static_cast<std::uint32_t>(size / page_size);
  dirty_.add(1, 1);
  if (pages > summary->first.original_pages) dirty_.add(summary->first.original_pages + 1, pages);
  const auto free = sqlite::visit_free_leaves_before(*files_.database(), journal, mark);
  return free.has_error() ? mark_all(free.error()) : Result<void>();
}

Result<void> JournalCapture::before_write(std::uint64_t begin, std::optional<std::uint64_t> end) {
  files_.set_rolled_back_view(nullptr);
  if (rescans_.has(Rescan::replaced)) dirty_.add_all();  // the file does not hold the captured content
  const std::uint32_t page_size = database_.page_size();
  const std::uint32_t known_pages = database_.page_count();
  if (page_size == 0 || known_pages == 0) {
    dirty_.add_all();
    return {};
  }
  TRY_ASSIGN(const std::uint64_t file_size, files_.database()->size());
  if (!end) end = file_size;
  if (*end <= begin) return {};
  const auto first = static_cast<std::uint32_t>(begin / page_size + 1);
  const auto last = static_cast<std::uint32_t>((*end - 1) / page_size + 1);
  PageChecksums& checksums = locked_checksums(database_);
  page_.resize(page_size);
  for (std::uint32_t page = first; page <= std::min(last, known_pages); ++page) {
    const Pgno pgno(page);
    if (overwritten_.contains(pgno) || pgno == lock_page(page_size)) continue;
    TRY(files_.read_page(pgno, page_));
    const Checksum sum = ltx::page_checksum(pgno, page_);
    if (!dirty_.contains(pgno) && checksums.get(pgno) == Checksum{}) TRY(checksums.set(pgno, sum));
    if (checksums.get(pgno) == sum) overwritten_.add(pgno, page_);  // otherwise the log has other content
  }
  dirty_.add(first, last);
  return {};
}

Result<void> JournalCapture::capture() {
  files_.set_rolled_back_view(nullptr);
  return capture_view();
}

Result<void> JournalCapture::capture_view() {
  if (!dirty_.any() || files_.database() == nullptr) return {};
  TRY_ASSIGN(const FileSummary file, format_.check_file());
  if (file.is_unreadable()) return {};
  if (file.size == 0 && database_.page_count() == 0) return {};
  const bool new_page_size = database_.page_count() != 0 && database_.page_size() != file.page_size;
  const bool is_unobserved = rescans_.has(Rescan::unobserved);
  if (new_page_size || is_unobserved || rescans_.has(Rescan::unreadable)) dirty_.add_all();
  if (dirty_.is_all()) database_.renew_identity();  // the writes that led here were not observed
  const std::vector<Pgno> pages = dirty_.list(file.pages);
  page_.resize(file.page_size);
  const auto read = [this](Pgno pgno) { return files_.read_page(pgno, page_); };
  JournaledPages journaled(files_, file.page_size);
  const auto read_journaled = [&journaled](Pgno pgno) { return journaled.read(pgno); };
  const FunctionRef<Result<ByteView>(Pgno)> guess_old = read_journaled;
  const auto has_old_bytes = [this](Pgno pgno, ByteView page) { return !overwritten_.differs(pgno, page); };
  const FunctionRef<bool(Pgno, ByteView)> is_unchanged = has_old_bytes;
  const CommitInput input{
      file.page_size, file.pages, pages, read, kNoOldContent, {}, is_active() ? &guess_old : nullptr,
      &is_unchanged};
  TRY_ASSIGN(const auto made, is_unobserved ? commit_unobserved(context_, database_, input)
                                            : commit_or_rebase(context_, database_, input));
  overwritten_.clear();
  rescans_.clear(Rescan::unobserved);
  rescans_.clear(Rescan::unreadable);
  if (made) durability_.captured_from_file();
  return {};
}

Result<void> JournalCapture::capture_shrink(std::uint64_t size) {
  const std::uint32_t page_size = database_.page_size();
  if (is_active() || dirty_.any() || rescans_.has(Rescan::unreadable) || rescans_.needs_full_rescan())
    return {};
  if (size == 0 || size >= std::uint64_t{database_.page_count()} * page_size || size % page_size != 0)
    return {};
  TRY_ASSIGN(const FormatTracker::Traits file, format_.traits());
  if (!file.encrypted) return {};
  page_.resize(page_size);
  const auto read = [this](Pgno pgno) { return files_.read_page(pgno, page_); };
  const CommitInput input{page_size, static_cast<std::uint32_t>(size / page_size), {}, read, read, {}};
  TRY(commit_or_rebase(context_, database_, input));
  return {};
}

Result<bool> JournalCapture::has_changes() {
  files_.set_rolled_back_view(nullptr);
  if (files_.database() == nullptr) return false;
  TRY_ASSIGN(const FileSummary file, format_.summarize());
  if (file.pages != database_.page_count()) return true;
  if (file.pages == 0) return false;
  if (file.page_size != database_.page_size()) return true;
  page_.resize(file.page_size);
  for (const Pgno pgno : dirty_.list(file.pages)) {
    if (pgno == lock_page(file.page_size)) continue;
    TRY(files_.read_page(pgno, page_));
    if (ltx::page_checksum(pgno, page_) != locked_checksums(database_).get(pgno) ||
        overwritten_.differs(pgno, page_))
      return true;
  }
  return false;
}

}  // namespace sluice::storage
