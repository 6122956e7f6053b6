// Returns a database to an earlier state by committing only the pages that differ.
#pragma once

#include "storage/forwarded_commits/forwarded_writer.h"

namespace sluice::server {

/// The staged pages of one database, in the layout of kPagesSuffix. Not thread-safe.
class PagePatch {
 public:
  /// `wanted` is the checksum of the earlier state. Errc::corrupt if the file is malformed.
  static Result<PagePatch> open(FileSystem& fs, const std::string& path, Checksum wanted);

  /// Errc::position unless the pages lead from the present state of `database` to the wanted one.
  Result<void> check(storage::Database& database) const;
  /// Checks them again under the write lock, and commits them with a higher schema cookie than the present
  /// one, so that no connection keeps its schema (I11).
  Result<Pos> commit(storage::Store& store, storage::Database& database,
                     storage::ForwardedWriter& writer) const;

 private:
  PagePatch() = default;
  Result<void> read(Pgno pgno, ByteSpan out) const;

  std::unique_ptr<File> file_;
  std::uint32_t page_size_ = 0;
  std::uint32_t pages_ = 0;
  Checksum wanted_;
  std::map<Pgno, std::uint64_t> offsets_;
  std::vector<storage::Database::PageSum> sums_;  ///< ascending
};

}  // namespace sluice::server
