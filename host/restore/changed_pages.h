#pragma once

#include "backup/restore/page_reader.h"

namespace sluice::host {

/// Downloads the pages of one restore point that later uploads have changed. Not thread-safe.
class ChangedPages {
 public:
  /// `output` gets the layout of kPagesSuffix.
  ChangedPages(backup::Archive archive, const backup::DatabasePoint& point, std::string output)
      : archive_(std::move(archive)), point_(point), output_(std::move(output)), covered_(point.txid) {}

  /// See Downloads::changed_pages(). `live` is the database in the mount. A further call adds to the output.
  Result<std::optional<Pos>> fetch(const std::string& live);

 private:
  Result<std::optional<std::set<Pgno>>> find_pages(const backup::Catalog& catalog,
                                                   const backup::DatabasePoint& head) const;
  Result<bool> has_format_of(const std::string& live);
  Result<void> append(const std::set<Pgno>& pages);

  const backup::Archive archive_;
  const backup::DatabasePoint point_;
  const std::string output_;
  std::unique_ptr<backup::PageReader> reader_;
  Txid covered_;  ///< the output has the pages that have changed up to here
  std::set<Pgno> fetched_;
};

}  // namespace sluice::host
