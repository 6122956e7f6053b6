#include "storage/logged_pages.h"

#include "storage/ltx/checksum.h"

namespace sluice::storage {

Result<void> for_each_logged_page(const Database& database, ltx::PageVisitor visit) {
  const DatabaseState last = database.state();
  Result<void> status;
  TRY(database.log().for_each(database.log().first_readable(), [&](const ChangeLog::Handle& record) {
    if (record.info.base || record.info.commit == 0 || record.info.page_size != last.page_size) return true;
    const auto decoded = ltx::decode(
        ltx::file_source(record.file, record.offset), record.info.length, [&](Pgno pgno, ByteView page) {
          return pgno.value() <= last.commit ? visit(pgno, page) : Result<void>();
        });
    if (decoded.has_error()) status = decoded.error();
    return status.has_value();
  }));
  return status;
}

OverwrittenPages digest_logged_pages(const Database& database, const PageChecksums& checksums) {
  OverwrittenPages pages;
  const Result<void> read = for_each_logged_page(database, [&](Pgno pgno, ByteView page) {
    // A digest costs far more than a checksum, and most versions are obsolete.
    const Checksum present = checksums.get(pgno);
    if (present == Checksum{} || present == ltx::page_checksum(pgno, page)) pages.add(pgno, page);
    return Result<void>();
  });
  if (read.has_error()) pages.clear();
  return pages;
}

}  // namespace sluice::storage
