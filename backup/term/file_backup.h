#pragma once

#include "backup/maintenance/tree_maintainer.h"
#include "backup/term/term_parts.h"
#include "backup/upload/tree_uploader.h"

namespace sluice::backup {

/// Schedules the uploads and the maintenance of a term's ordinary files, and lets the databases wait for them
/// (I18). Thread-safe.
class FileBackup {
 public:
  using Cursor = storage::Manifest::Cursor;

  explicit FileBackup(const TermParts& parts);

  TreeUploader& uploader() { return tree_; }
  const TreeUploader& uploader() const { return tree_; }
  /// Does not block, and may be called with a commit lock held.
  void changed();
  /// Reports the databases whose owner or mode has changed. Returns the end of the manifest that it has read.
  Cursor note_entries() EXCLUDES(mutex_);
  /// True if the next upload can begin at once, and will therefore make the next cut. Only one caller gets
  /// true.
  bool reserve() EXCLUDES(mutex_);

  /// Uploads the changes. With `outcomes`, it always makes a cut, and adds the latest point there.
  Result<void> save_tree(const UploadRequest& request, Outcomes* outcomes) EXCLUDES(mutex_);
  /// The chores.
  void save_changes();
  Result<void> compact_tree() EXCLUDES(mutex_);
  Result<void> expire_tree() EXCLUDES(mutex_);
  void schedule_tree_expiry() EXCLUDES(mutex_);

  /// See UploadContext::await_files.
  Result<void> await_files_of(const std::string& name, Txid txid) EXCLUDES(mutex_);
  enum class Patience { until_done, for_small_upload };
  /// Waits until the backup has the manifest up to `end`, or until a large upload has outlasted the
  /// `patience`.
  Result<void> await_files(Cursor end, Patience patience, const Cancelled& cancelled) EXCLUDES(mutex_);

  /// The files' entry of an Inventory.
  std::optional<std::uint64_t> end_of_files() const;
  /// Adds the age of the oldest change that is not uploaded, and the progress of a large upload.
  void add_to(BackupStatus& status) const;

 private:
  /// Ends an upload, and wakes await_files().
  void note_outcome(const Result<void>& outcome) EXCLUDES(mutex_);
  void retry_after(const Error& error) const;
  void note_entry(const std::string& path, storage::EntryType type) REQUIRES(mutex_);
  Result<void> await_attributes() EXCLUDES(mutex_);
  Duration tree_delay() const;
  void files_uploaded() EXCLUDES(mutex_);

  const TermParts& p_;
  TreeUploader tree_;
  TreeMaintainer maintainer_;

  Mutex mutex_{"FileBackup"};
  CondVar saved_;
  std::uint64_t failures_ GUARDED_BY(mutex_) = 0;
  Result<void> outcome_ GUARDED_BY(mutex_);
  bool is_idle_ GUARDED_BY(mutex_) = false;     ///< its last upload has succeeded, and no other is running
  Cursor read_end_ GUARDED_BY(mutex_) = 0;      ///< of the last upload that has made a cut
  bool is_awaited_ GUARDED_BY(mutex_) = false;  ///< by a database, which thereby continues this backup
  Cursor noted_end_ GUARDED_BY(mutex_) = 0;     ///< see note_entries()
  /// With waiters: the uploads that bring the databases' entries up to `noted_end_`.
  std::map<std::string, std::uint64_t> attribute_tickets_ GUARDED_BY(mutex_);
  std::uint64_t compacted_identity_ GUARDED_BY(mutex_) =
      0;                                         ///< Tree::identity() when compact_tree() last began
  bool has_expired_ GUARDED_BY(mutex_) = false;  ///< at least once in this term
};

}  // namespace sluice::backup
