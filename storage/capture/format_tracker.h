#pragma once

#include <string>

#include "storage/capture/commit.h"
#include "storage/capture/database_files.h"
#include "storage/capture/rescan_tracker.h"

namespace sluice::storage {

/// The format of a database file. All sizes are zero if the file is missing, empty or unreadable.
struct FileSummary : sqlite::DatabaseFormat {
  std::uint64_t size = 0;  ///< bytes, also of an unreadable file
  /// Like `pages`, except in WAL mode, where SQLite uses the file size if the WAL has no frames. No query
  /// reads past the header's count, so a long unused tail is left out until a commit includes it.
  std::uint32_t pages_without_wal = 0;
  bool is_sparse = false;  ///< it counts as unreadable because of StoreOptions::refuses_sparse_databases
  bool is_unreadable() const { return page_size == 0 && size != 0; }
};

/// Knows the format of one database's file, finds the page size of an encrypted one, and reports a format
/// that keeps content from the replicas (I14). Needs the commit lock. Errors are those of reading the files.
class FormatTracker {
 public:
  /// Properties that only a write to page 1 can change.
  struct Traits {
    sqlite::Journaling journaling = sqlite::Journaling::unknown;
    bool encrypted = false;
    bool reserves_checksum = false;  ///< the checksum VFS would write checksums
    bool has_checksum = false;       ///< it has done so (sqlite::uses_checksum_vfs())
    /// True if the file is in a rollback mode, or encryption hides its mode.
    bool may_use_journal() const {
      return journaling == sqlite::Journaling::rollback ||
             (journaling == sqlite::Journaling::unknown && encrypted);
    }
  };

  FormatTracker(CaptureContext& context, Database& database, const DatabaseFiles& files,
                RescanTracker& rescans)
      : context_(context), database_(database), files_(files), rescans_(rescans) {}

  /// Reads the file only if page 1 may have changed since the last call.
  Result<Traits> traits();
  Result<FileSummary> summarize();
  /// Like summarize(), for a capture from the file alone. Updates the report, and sets Rescan::unreadable if
  /// the file cannot be captured.
  Result<FileSummary> check_file();
  /// For a capture of a WAL whose frame number `frames` claims a database of `commit` pages. Updates the
  /// report, and returns that size, limited to the pages that can exist. Errc::unsupported for a sparse file.
  Result<std::uint32_t> check_commit(std::uint32_t page_size, std::uint32_t commit, std::uint32_t frames);
  /// Call before a comparison through a WAL that has frames of `page_size` bytes. If the file has another
  /// page size, reports the database, sets Rescan::unreadable and returns Errc::unsupported.
  Result<void> check_wal(std::uint32_t page_size);
  /// Errc::unsupported with the reason while the database is reported.
  Result<void> check_replicated() const;

  /// At start-up, takes the page size of an encrypted file from the change log if the log describes that
  /// file.
  Result<void> recover();
  /// Call before a write of the database file, or with 0 and no data before a truncation. `write_only`: the
  /// writer cannot read the file, and so is not SQLite.
  Result<void> before_change(std::uint64_t offset, ByteView data, bool write_only);
  void file_removed();

 private:
  using Cause = Unreplicated::Cause;

  Result<FileSummary> summarize(const FileHead& head);
  Result<std::uint32_t> page_size_from_side_files() const;
  bool grows_by_holes(std::uint64_t pages, std::uint32_t page_size);
  /// Replaces this object's report. An empty `reason` withdraws it.
  void report(Cause cause, std::string_view reason);

  CaptureContext& context_;
  Database& database_;
  const DatabaseFiles& files_;
  RescanTracker& rescans_;
  Traits traits_;
  std::weak_ptr<File> traits_file_;  ///< the file that traits_ describes
  Cause cause_ = Cause::format;
  std::string reason_;
  std::uint64_t data_bytes_ = 0;  ///< of the file, when its size last needed that evidence
};

}  // namespace sluice::storage
