#include "storage/capture/format_tracker.h"

#include <algorithm>

#include "storage/ltx/checksum.h"
#include "storage/sqlite/checksum_vfs.h"
#include "storage/sqlite/journal.h"
#include "storage/sqlite/sparse_file.h"
#include "storage/sqlite/wal_reader.h"

namespace sluice::storage {
namespace {

constexpr std::string_view kNoValidHeader =
    "the file has no valid SQLite header, so replicas keep their last copy; restore or delete the file";
constexpr std::string_view kNoPageSize =
    "the file appears to be encrypted, and only a write reveals its page size; open it with its key on the "
    "primary and commit any change, or run VACUUM";
constexpr std::string_view kForeignFormat =
    "its file format is not SQLite's, and replicas lack the commits that are stored in other files, such as "
    "Turso's MVCC log; use journal_mode=WAL";
constexpr std::string_view kForeignWal =
    "its -wal has another page size, so it belongs to another database; close all connections, and remove "
    "the "
    "-wal and -shm";
constexpr std::string_view kMissingPages =
    "its header or WAL claims pages that the files do not have, so it is truncated, forged or split over "
    "several files; replace it with a complete single file";
constexpr std::string_view kSparse =
    "its file consists almost only of holes; copy it with `cp --sparse=never`, or run VACUUM";

}  // namespace

// Only growth counts: a database whose free pages have become holes uses them again before it grows.
bool FormatTracker::grows_by_holes(std::uint64_t pages, std::uint32_t page_size) {
  const auto is_plausible = [&] { return pages <= sqlite::most_plausible_pages(data_bytes_, page_size); };
  if (!context_.store.options().refuses_sparse_databases || pages <= database_.page_count() || is_plausible())
    return false;
  if (files_.database() != nullptr) data_bytes_ = sqlite::data_bytes(files_.database()->fd());
  return !is_plausible();
}

Result<FormatTracker::Traits> FormatTracker::traits() {
  if (files_.database() == nullptr) return Traits();
  if (traits_file_.lock() == files_.database()) return traits_;
  TRY_ASSIGN(const FileHead head, files_.read_head());
  TRY_ASSIGN(const FileSummary file, summarize(head));
  traits_ = {file.journaling, file.encrypted, file.reserved_bytes == sqlite::kVfsChecksumSize, false};
  if (traits_.reserves_checksum) {
    TRY_ASSIGN(traits_.has_checksum, sqlite::uses_checksum_vfs(*files_.database(), file.page_size));
  }
  if (!file.is_unreadable()) traits_file_ = files_.database();
  return traits_;
}

// A WAL without frames may be left from the file that had this name before, and so may a finished journal.
Result<std::uint32_t> FormatTracker::page_size_from_side_files() const {
  if (files_.wal() != nullptr) {
    TRY_ASSIGN(const std::uint64_t size, files_.wal()->size());
    const auto header = sqlite::read_wal_header(*files_.wal());
    if (size > sqlite::kWalHeaderSize && header.has_value()) return header->page_size;
  }
  TRY_ASSIGN(const auto journal, files_.open("-journal"));
  if (journal == nullptr) return std::uint32_t{0};
  return sqlite::journal_page_size(*journal);
}

Result<FileSummary> FormatTracker::summarize(const FileHead& head) {
  auto format = sqlite::describe_database(head.bytes(), head.file_size, 0);
  if (format.has_error() && format.error().code == Errc::not_found) {
    CipherPageSizes& known = context_.cipher_page_sizes;
    TRY_ASSIGN(const std::uint32_t found, page_size_from_side_files());
    if (found != 0) known.remember(head.bytes(), found);
    format = sqlite::describe_database(head.bytes(), head.file_size,
                                       found != 0 ? found : known.find(head.bytes()));
  }
  if (format.has_error()) return FileSummary{{}, head.file_size, 0};
  if (format->page_size != 0 && grows_by_holes(format->pages, format->page_size))
    return FileSummary{{}, head.file_size, 0, true};
  constexpr std::uint32_t kMaxUnusedBytes = 1u << 20;
  const bool by_header = format->journaling == sqlite::Journaling::rollback ||
                         format->file_pages - format->pages > kMaxUnusedBytes / format->page_size;
  return FileSummary{*format, head.file_size, by_header ? format->pages : format->file_pages};
}

Result<FileSummary> FormatTracker::summarize() {
  TRY_ASSIGN(const FileHead head, files_.read_head());
  return summarize(head);
}

Result<FileSummary> FormatTracker::check_file() {
  TRY_ASSIGN(const FileHead head, files_.read_head());
  TRY_ASSIGN(const FileSummary file, summarize(head));
  if (file.is_unreadable()) {
    rescans_.set(Rescan::unreadable);
    if (file.is_sparse || sqlite::may_be_encrypted_database(head.bytes(), file.size)) {
      report(Cause::format, file.is_sparse ? kSparse : kNoPageSize);
      return file;
    }
    TRY_ASSIGN(const std::uint32_t journaled, page_size_from_side_files());
    const bool ordinary = database_.deleted() && journaled == 0 && !sqlite::looks_like_database(head.bytes());
    report(Cause::format, ordinary ? std::string_view() : kNoValidHeader);
  } else if (file.journaling == sqlite::Journaling::foreign) {
    report(Cause::incomplete, kForeignFormat);
  } else {
    report(Cause::truncated, file.claimed_pages > file.file_pages ? kMissingPages : std::string_view());
  }
  return file;
}

Result<std::uint32_t> FormatTracker::check_commit(std::uint32_t page_size, std::uint32_t commit,
                                                  std::uint32_t frames) {
  std::uint32_t pages = commit;
  if (commit > database_.page_count() || page_size != database_.page_size()) {
    std::uint64_t size = 0;
    if (files_.database() != nullptr) {
      TRY_ASSIGN(size, files_.database()->size());
    }
    pages = std::min(commit, sqlite::max_pages(size, page_size, frames));
    if (grows_by_holes(pages - std::min(pages, frames), page_size)) {
      rescans_.set(Rescan::unreadable);
      report(Cause::format, kSparse);
      TRY(check_replicated());
    }
  }
  TRY_ASSIGN(const Traits file, traits());
  if (file.journaling == sqlite::Journaling::foreign) {
    report(Cause::incomplete, kForeignFormat);
  } else {
    report(Cause::truncated, pages < commit ? kMissingPages : std::string_view());
  }
  return pages;
}

Result<void> FormatTracker::check_wal(std::uint32_t page_size) {
  TRY_ASSIGN(const FileSummary file, summarize());
  if (file.page_size == 0 || file.page_size == page_size) return {};
  rescans_.set(Rescan::unreadable);
  report(Cause::format, kForeignWal);
  return check_replicated();
}

Result<void> FormatTracker::check_replicated() const {
  if (reason_.empty()) return {};
  return make_error(Errc::unsupported, files_.name() + " is not replicated: " + reason_);
}

// Any page can differ from the log after a crash, but one equal page of ciphertext is proof enough.
Result<void> FormatTracker::recover() {
  constexpr std::uint32_t kSampledPages = 64;
  TRY_ASSIGN(const FileHead head, files_.read_head());
  if (!sqlite::looks_encrypted(head.bytes())) return {};
  const std::uint32_t pages = database_.page_count();
  Bytes page(database_.page_size());
  for (std::uint64_t number = 1; number <= pages; number += pages / kSampledPages + 1) {
    const Pgno pgno(static_cast<std::uint32_t>(number));
    TRY(files_.read_page(pgno, page));
    const Checksum logged = locked_checksums(database_).get(pgno);
    // A plaintext overflow page can be random too, but it begins with a page number.
    const bool ciphertext = sqlite::looks_encrypted(page) && load_be<std::uint32_t>(page.data()) > pages;
    if (!ciphertext || (logged != Checksum{} && logged != ltx::page_checksum(pgno, page))) continue;
    context_.cipher_page_sizes.remember(head.bytes(), database_.page_size());
    break;
  }
  return {};
}

// With journal_mode MEMORY or OFF, only the length of SQLite's write to page 1 shows the page size. That
// write keeps the salt, unless the database is new. Programs that copy a file use larger buffers or O_WRONLY.
Result<void> FormatTracker::before_change(std::uint64_t offset, ByteView data, bool write_only) {
  if (offset == 0 || offset < database_.page_size()) traits_file_.reset();
  if (offset != 0 || write_only || !sqlite::looks_encrypted(data)) return {};
  const auto size = static_cast<std::uint32_t>(data.size());
  if (!valid_page_size(size) || context_.cipher_page_sizes.find(data) != 0) return {};
  TRY_ASSIGN(const FileHead head, files_.read_head());
  const bool is_new =
      database_.deleted() && all_zero(head.bytes()) && size < CipherPageSizes::kCopyBufferBytes;
  if (is_new || CipherPageSizes::salt(head.bytes()) == CipherPageSizes::salt(data))
    context_.cipher_page_sizes.remember(data, size);
  return {};
}

void FormatTracker::file_removed() {
  reason_.clear();
  data_bytes_ = 0;
  rescans_.clear(Rescan::unreadable);
  context_.store.unreplicated().forget(files_.name());
}

void FormatTracker::report(Cause cause, std::string_view reason) {
  if (reason == reason_) return;
  Unreplicated& reports = context_.store.unreplicated();
  if (!reason.empty()) reports.report(files_.name(), cause, std::string(reason));
  if (reason.empty() || cause != cause_) reports.clear(files_.name(), cause_);
  cause_ = cause;
  reason_ = reason;
}

}  // namespace sluice::storage
