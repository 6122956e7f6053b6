#include "storage/replica/post_check.h"

#include "storage/ltx/checksum.h"

namespace sluice::storage {

Result<void> check_post(Database& database, const ChangeSetHeader& head,
                        std::span<const Database::PageSum> sums, Bytes& scratch) {
  if (database.pos() != head.pre) return make_error(Errc::position, fmt::format("no longer at {}", head.pre));
  const bool whole = database.page_count() == 0 || head.page_size != database.page_size() || head.commit == 0;
  const std::uint32_t old_pages = whole ? 0 : database.page_count();
  const std::uint32_t lock = lock_page(head.page_size).value();
  Checksum rolling = whole ? kEmptyChecksum : head.pre.checksum;
  scratch.resize(head.page_size);
  std::uint64_t new_pages = 0;
  for (const Database::PageSum& sum : sums) {
    if (sum.pgno.value() <= old_pages) {
      TRY_ASSIGN(const Checksum old, database.page_checksum(sum.pgno, scratch));
      rolling = ltx::toggle(rolling, old);
    } else {
      ++new_pages;
    }
    rolling = ltx::toggle(rolling, sum.checksum);
  }
  for (std::uint64_t p = std::uint64_t{head.commit} + 1; p <= old_pages; ++p) {
    if (p == lock) continue;
    TRY_ASSIGN(const Checksum old, database.page_checksum(Pgno(static_cast<std::uint32_t>(p)), scratch));
    rolling = ltx::toggle(rolling, old);
  }
  const std::uint64_t grown = head.commit > old_pages ? head.commit - old_pages : 0;
  const bool has_lock_page = lock > old_pages && lock <= head.commit;
  if (new_pages != grown - (has_lock_page ? 1 : 0)) {
    return make_error(Errc::corrupt,
                      fmt::format("change set {} grows the database from {} to {} pages but has {} of them",
                                  head.pos.txid, old_pages, head.commit, new_pages));
  }
  if (rolling != head.pos.checksum) {
    return make_error(Errc::position,
                      fmt::format("change set {} leads to checksum {}, not to {}", head.pos.txid,
                                  to_hex(rolling.value()), to_hex(head.pos.checksum.value())));
  }
  return {};
}

Bytes peek_page_one(FunctionRef<Result<void>(ltx::PageVisitor)> decode) {
  Bytes page_one;
  const Result<void> done = decode([&page_one](Pgno pgno, ByteView page) -> Result<void> {
    if (pgno == Pgno(1)) page_one.assign(page.begin(), page.end());
    return make_error(Errc::cancelled, "only the first page is needed");
  });
  ignore_error(done, "the caller checks what it gets");
  return page_one;
}

}  // namespace sluice::storage
