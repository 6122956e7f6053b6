#include "storage/forwarded_commits/journaled_commit.h"

#include <fcntl.h>

#include "base/log.h"
#include "storage/recovery/file_set.h"
#include "storage/sqlite/journal.h"

namespace sluice::storage {
namespace {

Result<void> unlink_journal(LiveFiles& files) {
  TRY_ASSIGN(const UniqueFd root, files.access().open_root());
  const int err = confined::unlink({root.get(), files.name() + "-journal"});
  return err == 0 ? Result<void>() : errno_error("remove " + files.name() + "-journal", err);
}

// Follows syncJournal() in SQLite's pager.c with synchronous=FULL: the magic string comes after the records
// are durable.
Result<void> fill_journal(Store& store, LiveFiles& files, int journal, sqlite::JournalHeader header,
                          std::span<const Database::PageSum> pages) {
  constexpr std::size_t kPieceBytes = std::size_t{256} << 10;
  const std::string name = files.name() + "-journal";
  Bytes piece = sqlite::encode_journal_header(header, false);
  Bytes page(header.page_size);
  std::uint64_t offset = 0;
  for (const Database::PageSum& changed : pages) {
    if (changed.pgno.value() > header.original_pages) break;
    TRY(read_full(files.database(), std::uint64_t{changed.pgno.value() - 1} * page.size(), page,
                  files.name()));
    sqlite::append_journal_record(piece, header.nonce, changed.pgno, page);
    ++header.record_count;
    if (piece.size() < kPieceBytes) continue;
    TRY(write_full(journal, offset, piece, name));
    offset += piece.size();
    piece.clear();
  }
  TRY(write_full(journal, offset, piece, name));
  TRY(sync_data(journal, name));
  TRY(store.fs().sync_directory(parent_directory(store.backing_path(name))));
  TRY(write_full(journal, 0, sqlite::encode_journal_header(header, true), name));
  return sync_data(journal, name);
}

}  // namespace

Result<void> write_journaled_commit(Store& store, LiveFiles& files, const CommitImage& image,
                                    const ChangeSetHeader& head, std::span<const Database::PageSum> pages) {
  const std::string journal_name = files.name() + "-journal";
  TRY_ASSIGN(const std::uint64_t size, file_size(files.database(), files.name()));
  // An inactive journal may belong to a user who must not read the old pages.
  TRY_ASSIGN(const bool has_old_journal, file_exists(store.fs(), store.backing_path(journal_name)));
  TRY(files.check_name());
  if (has_old_journal) TRY(unlink_journal(files));
  TRY_ASSIGN(const UniqueFd journal, files.access().open(journal_name, O_RDWR | O_CREAT | O_EXCL, 0600));
  files.copy_owner_to(journal.get());  // after a crash, clients roll it back
  // The journal is open, so the mount refuses a later rename or fences this writer.
  if (Result<void> named = files.check_name(); named.has_error()) {
    const bool has_successor =
        value_or(file_exists(store.fs(), store.backing_path(files.name())), true, "the journal then stays");
    if (!has_successor)
      ignore_error(unlink_journal(files),
                   "the first error is reported");  // otherwise its clients may be using the journal
    return named;
  }

  const auto commit = [&]() -> Result<void> {
    const sqlite::JournalHeader header{.nonce = static_cast<std::uint32_t>(random_u64()),
                                       .original_pages = static_cast<std::uint32_t>(size / head.page_size),
                                       .page_size = head.page_size};
    TRY(fill_journal(store, files, journal.get(), header, pages));
    TRY(ltx::decode(image.source(), head.length, [&](Pgno pgno, ByteView page) {
      return files.write_database(std::uint64_t{pgno.value() - 1} * head.page_size, page);
    }));
    TRY(files.sync_database());
    TRY(files.check_name());  // a client may have renamed the database during the sync
    return unlink_journal(files);
  };
  if (Result<void> committed = commit(); committed.has_error()) {
    Result<void> undone = files.is_fenced() ? committed : merge_file_set_through_mount(store, files);
    if (undone.has_value()) undone = unlink_journal(files);
    if (undone.has_error())
      LOG_WARN("{}: cannot roll back a commit: {}", files.name(), undone.error().message);
    return committed;
  }
  // As in SQLite, the file shrinks after the commit. The header has the size already.
  const std::uint64_t new_size = std::uint64_t{head.commit} * head.page_size;
  return new_size < size ? files.resize_database(new_size) : Result<void>();
}

}  // namespace sluice::storage
