#include "storage/replica/journal_commit.h"

#include <algorithm>

#include "storage/change_set_writer.h"
#include "storage/sqlite/database_format.h"

namespace sluice::storage {

Result<JournalCommit> encode_journal_commit(ReplicaFiles& files, const PendingFile& pending, Epoch epoch) {
  Database& database = files.database();
  const std::uint32_t page_size = database.page_size();
  Bytes page_one(page_size);
  TRY(pending.read(0, page_one));
  TRY_ASSIGN(const std::uint64_t size, pending.size());
  TRY_ASSIGN(const sqlite::DatabaseFormat format, sqlite::describe_database(page_one, size, page_size));
  if (format.page_size != page_size)
    return make_error(Errc::unsupported,
                      database.name() + ": its page size can be changed only on the primary");

  Bytes page(page_size);
  Bytes old_page(page_size);
  const auto read_old = [&](Pgno pgno) -> Result<ByteView> {
    TRY(files.read_page(pgno, old_page));
    return ByteView(old_page);
  };
  const auto read = [&](Pgno pgno) -> Result<ByteView> {
    std::ranges::fill(page, std::byte{0});
    TRY(pending.read(std::uint64_t{pgno.value() - 1} * page_size, page));
    return ByteView(page);
  };
  // After a rollback, the written pages have their old content.
  std::vector<Pgno> pages = pending.changed_pages(page_size, format.pages);
  bool differs = format.pages != database.page_count();
  for (auto pgno = pages.begin(); !differs && pgno != pages.end(); ++pgno) {
    TRY_ASSIGN(const ByteView now, read(*pgno));
    TRY_ASSIGN(const ByteView before, read_old(*pgno));
    differs = !std::ranges::equal(now, before);
  }
  if (!differs) return JournalCommit{nullptr, database.pos()};

  if (pages.empty()) pages.push_back(Pgno(1));  // a change set has at least one page
  Store& store = files.context().store;
  const auto image = std::make_shared<CommitImage>(store, database.name());
  const auto has_old_bytes = compare_with(read_old);
  const FunctionRef<bool(Pgno, ByteView)> is_unchanged = has_old_bytes;
  const CommitInput input{page_size, format.pages, pages, read, read_old, {}, nullptr, &is_unchanged};
  ChangeSetWriter writer(database, input, epoch, store.node_id(),
                         [&image](ByteView bytes) { return image->append(bytes); });
  TRY_ASSIGN(const bool changes, writer.write());
  return changes ? JournalCommit{image, writer.info().pos} : JournalCommit{nullptr, database.pos()};
}

}  // namespace sluice::storage
