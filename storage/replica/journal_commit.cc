#include "storage/replica/journal_commit.h"

#include <algorithm>

#include "storage/change_set_writer.h"
#include "storage/sqlite/checksum_vfs.h"
#include "storage/sqlite/database_format.h"

namespace sluice::storage {
namespace {

// With locking_mode=EXCLUSIVE, SQLite advances the counter only in a connection's first commit, because no
// other connection can read until it closes. The connections on other nodes can.
void advance_change_counter(ByteView old_page_one, Bytes& page_one) {
  if (!sqlite::is_rollback_database(old_page_one) || !sqlite::is_rollback_database(page_one)) return;
  if (sqlite::advances_change_counter(old_page_one, page_one)) return;
  sqlite::set_change_counter(page_one, sqlite::parse_database_header(old_page_one)->change_counter + 1);
  if (sqlite::uses_checksum_vfs(page_one)) sqlite::set_vfs_checksum(page_one);
}

}  // namespace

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
    if (pgno == Pgno(1)) return ByteView(page_one);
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

  TRY(read_old(Pgno(1)));
  advance_change_counter(old_page, page_one);
  if (pages.empty() || pages.front() != Pgno(1)) pages.insert(pages.begin(), Pgno(1));
  Store& store = files.context().store;
  const auto image = std::make_shared<CommitImage>(store, database.name());
  const CommitInput input{page_size, format.pages, pages, read, read_old, {}};
  ChangeSetWriter writer(database, input, epoch, store.node_id(),
                         [&image](ByteView bytes) { return image->append(bytes); });
  TRY_ASSIGN(const bool changes, writer.write());
  return changes ? JournalCommit{image, writer.info().pos} : JournalCommit{nullptr, database.pos()};
}

}  // namespace sluice::storage
