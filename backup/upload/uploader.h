#pragma once

#include <functional>
#include <memory>
#include <optional>

#include "backup/archive/archive.h"
#include "backup/archive/policy.h"
#include "backup/upload/page_collector.h"
#include "backup/upload/rename_index.h"
#include "backup/upload/stored_pages.h"
#include "backup/upload/upload_waiters.h"
#include "base/function_ref.h"

namespace sluice::backup {

enum class Superseded { by_owner, by_data };
using OnSuperseded = std::function<void(Superseded, const std::string& cause)>;

/// The parts that the uploaders of one store share. They outlive the uploaders.
struct UploadContext {
  const Policy& policy;
  const storage::Lineage& lineage;  ///< its current epoch is this primary's
  const RenameIndex& renames;
  Clock& clock;
  PageCollector::Options collector;
  /// Receives a pinned point whose commits the cluster has lost. After an error, the upload fails and a later
  /// one reports the point again.
  std::function<Result<void>(const std::string& database, const DatabasePoint&)> report_discarded;
  /// True if a primary of the lineage has recovered the database with this content from a backup.
  std::function<Result<bool>(const std::string& database, Checksum)> was_recovered = [](const auto&, auto) {
    return false;
  };
  /// Runs before the commits up to a TXID of the change log are written, and waits for the files that they
  /// may depend on (I18).
  std::function<Result<void>(const std::string& database, Txid)> await_files = [](const auto&, auto) {
    return Result<void>();
  };
  UploadWaiters* waiters = nullptr;  ///< only with `sync: backup`

  /// The entry of a name in the store's Inventory, or 0.
  std::function<std::uint64_t(const std::string& name)> recorded_end = [](const auto&) {
    return kNotUploaded;
  };

  /// The cluster's candidates read the whole backup (I21). A point of an earlier epoch that this node lacks
  /// is therefore a late upload of a former primary, even if this node's history does not reach back to it.
  bool is_fenced_by_lease = false;
  /// Receives the reason for which the node must not continue a history that Sluice has written. Does not
  /// block.
  OnSuperseded on_superseded = [](Superseded, const std::string&) {};

  /// Receives each object of level 0 that has been stored. Does not block.
  std::function<void(const std::string& database, const Object&)> on_appended = [](const auto&, auto) {};

  bool is_awaited(const std::string& database) const {
    return waiters != nullptr && waiters->awaits(database);
  }
  PageCollector collector_of(storage::Database& database) const {
    return {database, collector, is_awaited(database.name())};
  }
};

struct UploadRequest {
  bool pin = false;           ///< compaction must keep the resulting restore point
  bool check = false;         ///< list the backup again, and upload whatever it lacks
  bool snapshot = false;      ///< the backup is damaged, so write every page
  bool take_over = false;     ///< continue the backup whichever node wrote it
  Txid until{UINT64_MAX};     ///< in the change log; only a copy of the database's files goes further
  std::uint32_t mark = 0;     ///< see Origin::mark; it applies to the state at `until`
  std::int64_t label_ms = 0;  ///< of the point with that mark
};

/// Appends one database's commits to its backup. Each restore point takes the next TXID by creating one
/// object that must not exist, so two writers cannot both continue the same point (I15). Not thread-safe.
class Uploader {
 public:
  Uploader(const UploadContext& context, Archive archive, std::shared_ptr<storage::Database> database)
      : context_(context), archive_(std::move(archive)), database_(std::move(database)) {}

  /// Uploads the commits up to PageCollector::committed(), or up to held_by(). Makes no request if the backup
  /// has them. Returns true if it has written an object or looked at the backup, so that maintenance may be
  /// due.
  ///   Errc::stale_epoch  a later primary writes the backup
  ///   Errc::position     the backup has another history; the message gives the remedy
  Result<bool> upload(const Attributes& attributes, UploadRequest request);

  /// Fails as upload() would if this node must not continue the backup, but uploads no commit.
  Result<void> compare() { return load_head(false); }

  /// The rename of this database at which the last upload() has stopped without an error (I17).
  const std::optional<storage::Rename>& held_by() const { return held_by_; }
  /// Lets upload() go beyond `rename`, because the backup has the database under its new name from `time_ms`
  /// on. No further restore point gets an earlier time.
  void release(const storage::Rename& rename, std::int64_t time_ms);
  /// True if head() includes `rename`, whose target is this database.
  bool has_reached(const storage::Rename& rename) const;

  /// The latest restore point, as of the last upload().
  std::optional<DatabasePoint> head() const { return head_ ? head_->point : std::nullopt; }
  /// The last TXID of the change log that is known to be in the backup.
  Txid uploaded() const { return head_ && head_->uploaded ? *head_->uploaded : Txid(0); }

 private:
  /// The end of the backup, which this node is allowed to continue.
  struct Head {
    Txid txid;                           ///< 0 if the backup is empty
    std::optional<DatabasePoint> point;  ///< at `txid`; nullopt if there is none that can be restored
    Checksum checksum;                   ///< of the point's pages
    std::optional<Txid> uploaded;        ///< the local TXID that has the point's content, if one is known
    MonotonicTime confirmed;             ///< when it was last seen to be the end
    Txid listed = txid;                  ///< lower than `txid` if the store has lost the last objects
    bool may_differ = false;             ///< at most a checksum says that the log has the point's content
  };

  /// The pages of a restore point.
  struct Downloaded {
    Txid txid;
    Checksum checksum;
    std::unique_ptr<StoredPages> pages;
  };

  Result<void> load_head(bool take_over);
  storage::Relation relation_to(const DatabasePoint& point) const;
  /// Returns true if the point has commits that an election has discarded.
  Result<bool> check_may_continue(const DatabasePoint& point, Checksum checksum) const;
  Error refuse_other_history(const DatabasePoint& point, storage::Relation relation) const;
  std::string describe_own_commits() const;
  Result<void> refuse_unrestorable() const;
  /// The first TXID at which the change log has this checksum, if it has.
  std::optional<Txid> find_in_log(Checksum checksum) const;
  /// True if the log can have the checksum of `point` only because it has the same change sets.
  Result<bool> shares_history(const DatabasePoint& point, Checksum checksum) const;
  Result<void> keep_head();
  /// True if head() is at or after `txid` in the log that this database has had since `rename`.
  bool head_includes(const storage::Rename& rename, Txid txid) const;
  /// The first rename that keeps the backup from reaching `txid`.
  std::optional<storage::Rename> first_unreleased(Txid txid) const;
  /// True if a point at `txid` would be the first one after another database was renamed to this name.
  bool is_first_after_rename(Txid txid) const;
  bool has_written_head() const;
  /// True if a late request of another process could replace the head.
  bool may_lose_head() const;
  /// True if no other writer has continued the backup. Makes a request only after a pause.
  Result<bool> is_head_confirmed();
  /// The head as a state in the change log, if the log has it.
  std::optional<DatabaseState> logged_head() const;
  bool is_current(Txid committed, const Attributes& attributes, const UploadRequest& request) const;
  Result<void> upload_next(Txid committed, const Attributes& attributes, const UploadRequest& request);
  void report_uploaded() const;
  Result<void> upload_snapshot(const Attributes& attributes, PointKind kind);
  Result<DatabaseState> read_difference(PageSpool& spool);
  /// Errc::exists if compaction has merged `head` with another node's later uploads.
  Result<Downloaded> download(Txid head) const;
  Attributes attributes_of(const DatabaseState& state, const Attributes& current) const;
  std::int64_t point_time(const DatabaseState& state) const;
  DatabasePoint deletion_point(const DatabaseState& state) const;
  DatabasePoint next_point(const DatabaseState& state, const Attributes& attributes, PointKind kind) const;
  Result<void> write(int level, Txid min, const DatabasePoint& point, const PageSpool& spool) const;
  /// Appends a state of the local database. Fails and sets held_by_ if a rename forbids that.
  Result<void> append_state(const DatabasePoint& point, const PageSpool& spool);
  Result<void> append(const DatabasePoint& point, const PageSpool& spool);

  const UploadContext& context_;
  const Archive archive_;
  const std::shared_ptr<storage::Database> database_;
  const PageCollector collector_ = context_.collector_of(*database_);
  std::optional<Head> head_;  ///< nullopt until it has been read from the store, and after any error
  Txid appended_;             ///< the last restore point that this uploader wrote; 0 after a deletion
  /// The last head whose content this node is known to have had. Unlike head_, it outlasts an error.
  std::optional<Head> last_shared_;
  /// Saves the download when an upload is repeated.
  std::optional<Downloaded> downloaded_;
  /// A snapshot was requested, or is needed after the last object, and has not been written yet.
  bool owes_snapshot_ = false;
  bool needs_base_ = false;  ///< the last object cannot be restored without that snapshot
  /// The first TXID that this uploader has claimed, or 0. See ObjectStore::has_conditional_writes().
  Txid first_claimed_;
  Txid announced_;  ///< the last restore point for which UploadWaiters::uploading() was called
  std::optional<storage::Rename> held_by_;
  Txid released_;                   ///< the renames with a `last` up to this one hold nothing back
  std::int64_t not_before_ms_ = 0;  ///< the earliest time of the next restore point
};

}  // namespace sluice::backup
