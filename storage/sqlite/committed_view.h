// Reads a database file as SQLite would after recovering its hot journal or its WAL, without changing any
// file. Pages are not interpreted, so an encrypted database needs no key.
#pragma once

#include <cstdint>
#include <map>
#include <memory>

#include "storage/sqlite/journal.h"

namespace sluice::sqlite {

/// A read-only File. It is valid while the underlying files do not change. Thread-safe.
class CommittedView final : public File {
 public:
  using FilePtr = std::shared_ptr<const File>;
  using Ptr = std::shared_ptr<const CommittedView>;
  /// Tells whether the transaction with this super-journal is uncommitted. The name is untrusted.
  using IsUncommitted = FunctionRef<Result<bool>(const std::string& super_journal)>;

  /// The content after a rollback of `journal`; nullptr if SQLite would not play the journal back.
  static Result<Ptr> through_journal(FilePtr database, FilePtr journal, IsUncommitted is_uncommitted);
  /// The content after a full checkpoint of `wal`; nullptr if SQLite would find no commit in it.
  /// Errc::corrupt if the last commit claims a size that the two files cannot supply.
  /// Ignores the frames after `last_frame`, which must be a commit frame if it exists.
  static Result<Ptr> through_wal(FilePtr database, FilePtr wal, std::uint32_t last_frame = UINT32_MAX);

  /// Visits the pages that replace those of the database file, in ascending order, with their byte offsets.
  /// Writing them to that file, and resizing it to size(), keeps the view valid.
  Result<void> for_each_change(FunctionRef<Result<void>(std::uint64_t offset, ByteView page)> visit) const;
  /// Does that to `file`, a writable handle of the database file, and syncs it.
  Result<void> write_to(File& file) const;
  /// The number of journal records or committed WAL frames.
  std::uint32_t records() const { return records_; }

  Result<std::size_t> read_at(std::uint64_t offset, ByteSpan out) const override;
  Result<std::uint64_t> size() const override { return size_; }
  const std::string& path() const override { return database_->path(); }
  int fd() const override { return -1; }
  Result<void> write_at(std::uint64_t, ByteView) override { return read_only(); }
  Result<void> sync_data() override { return read_only(); }
  Result<void> truncate(std::uint64_t) override { return read_only(); }
  Result<Mapping> map_shared(std::size_t) override { return read_only(); }

 private:
  CommittedView(FilePtr database, FilePtr side) : database_(std::move(database)), side_(std::move(side)) {}
  Result<std::size_t> read_replacement(std::uint64_t page_at, std::size_t within, ByteSpan out) const;
  Error read_only() const { return make_error(Errc::read_only, path() + ": the view is read-only"); }

  const FilePtr database_;
  const FilePtr side_;                              ///< the journal or the WAL
  std::map<std::uint64_t, std::uint64_t> offsets_;  ///< page number -> offset of its content in side_
  std::uint32_t page_size_ = 0;
  std::uint32_t records_ = 0;
  std::uint64_t size_ = 0;       ///< bytes
  bool sets_checksums_ = false;  ///< see checksum_vfs.h
};

}  // namespace sluice::sqlite
